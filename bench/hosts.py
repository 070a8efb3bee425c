"""An SSH server that simulates thousands of hosts by replaying real host program output.

Running the host program thousands of times would measure this machine instead of the daemon. The
SSH exchange is real: handshake, key, session, and the program on standard input. Each reply has the
request's nonce and the current process list. Only for the cluster that is failed over is the
program really run.

    python -m bench.hosts PLACE PORT    # PLACE: host_key, client_key.pub, VERB-PORT files, real
"""

import asyncio
import gc
import re
import resource
import sys
from pathlib import Path

import asyncssh

EXIT_NOT_KNOWN = 11
ARGUMENT = re.compile(r"^FD_(nonce|port|verb)=[\"']?([^\"'\n]*)", re.MULTILINE)
PROCESSES = re.compile(r"(process=.*\n)+")
POSTMASTER = re.compile(r"^postmaster_pid=(\d+)", re.MULTILINE)


def recorded_reply(place: Path, program: str) -> tuple[str, int]:
    """Return the recorded output and exit status for the program's verb and server port."""
    arguments = dict(ARGUMENT.findall(program))
    try:
        text = (place / f"{arguments['verb']}-{arguments['port']}").read_text()
    except OSError:
        return "", EXIT_NOT_KNOWN
    postmaster = POSTMASTER.search(text)
    if postmaster is not None:
        pid = postmaster[1]
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        processes = "".join(f"process={process_id} S\n" for process_id in [pid, *children])
        text = PROCESSES.sub(processes, text, count=1)
    return text.replace("@nonce@", arguments["nonce"]), 0


async def run_program(program: str) -> tuple[str, int]:
    shell = await asyncio.create_subprocess_exec(
        "sh", "-s", stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await shell.communicate(program.encode())
    return output.decode(), shell.returncode or 0


def is_real(place: Path, program: str) -> bool:
    """Return whether the program is for a server on which it must really run."""
    port = dict(ARGUMENT.findall(program)).get("port")
    return port in (place / "real").read_text().split()


async def serve(place: Path, port: int) -> None:
    async def session(process: asyncssh.SSHServerProcess[str]) -> None:
        program = await process.stdin.read()
        real = is_real(place, program)
        text, status = await run_program(program) if real else recorded_reply(place, program)
        process.stdout.write(text)
        process.exit(status)

    await asyncssh.listen(
        "0.0.0.0",
        port,
        server_host_keys=[str(place / "host_key")],
        authorized_client_keys=str(place / "client_key.pub"),
        process_factory=session,
        compression_algs=None,
        backlog=1000,
    )
    print("ready", flush=True)
    gc.freeze()
    await asyncio.get_running_loop().create_future()


if __name__ == "__main__":
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    asyncio.run(serve(Path(sys.argv[1]), int(sys.argv[2])))
