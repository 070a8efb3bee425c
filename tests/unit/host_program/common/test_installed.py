"""The host program installed as the forced command of an SSH key."""

import os
import re
import shlex
import subprocess

import pytest

from failoverd.host_program import program as program_module
from failoverd.host_program.program import NEWER_ARGUMENTS, installed, names, program, verbs
from tests.support.installed_program import install
from tests.support.releases import PREVIOUS, host_program_before

REQUEST = "timeout -k 2 5 sh -s"
PINS = {
    "data_dir": "/nowhere/data", "bin_dir": "/nowhere/bin", "port": "5432",
    "socket_dir": "/nowhere/run", "superuser": "postgres",
}  # fmt: skip
PLAIN = {"verb": "status", "nonce": "n0nce", **PINS}
REFUSED, CANNOT = 126, 16


@pytest.fixture
def file(tmp_path):
    return install(tmp_path, PINS)


def ask(file, request, text, **environment):
    return subprocess.run(
        ["sh", "-c", str(file)],
        input=text if isinstance(text, bytes) else text.encode(),
        env={"PATH": os.environ["PATH"], "HOME": str(file.parent), "SSH_ORIGINAL_COMMAND": request,
             **environment},
        capture_output=True, timeout=30, check=False,
    )  # fmt: skip


def streamed(text):
    return shlex.join(("timeout", "-k", "2", "5", "sh", "-c",
                       f'exec 3<&0; eval "$(head -c {len(text)})"'))  # fmt: skip


def test_installed_program_answers_plain_and_streamed_requests(file):
    answer = ask(file, REQUEST, program(PLAIN))
    # The request passes all checks, and the program reports the missing data directory.
    assert answer.stdout.decode().splitlines()[0] == "begin=n0nce"
    assert "no data directory at /nowhere/data" in answer.stdout.decode()
    assert answer.stdout.decode().splitlines()[-1] == "nonce=n0nce"
    text = program(PLAIN)
    assert ask(file, streamed(text), text + b"data behind it").stdout == answer.stdout


def test_readiness_request_may_include_address(file):
    arguments = {**PLAIN, "verb": "readiness", "address": "192.0.2.11"}
    answer = ask(file, REQUEST, program(arguments))
    assert answer.stdout.decode().splitlines()[-1] == "nonce=n0nce"


def test_value_with_shell_syntax_is_not_executed(file):
    hostile = 'it\'s "a" $(touch owned) `touch owned` \\ \n second line'
    answer = ask(file, REQUEST, program({**PLAIN, "source_conninfo": hostile}))
    assert answer.stdout.decode().splitlines()[-1] == "nonce=n0nce"
    assert not (file.parent / "owned").exists()


def test_unknown_argument_from_newer_daemon_is_ignored(file, monkeypatch):
    monkeypatch.setattr(program_module, "NEWER_ARGUMENTS", frozenset({"colour", "expires"}))
    request = program({**PLAIN, "colour": "it's blue", "expires": "x"})
    # An invalid value of a known argument is reported. An unknown argument is ignored.
    assert "expires contains an invalid character" in ask(file, REQUEST, request).stdout.decode()
    request = program({**PLAIN, "colour": "it's blue"})
    assert ask(file, REQUEST, request).stdout == ask(file, REQUEST, program(PLAIN)).stdout


def test_previous_releases_program_answers_this_daemon(file):
    file.write_bytes(host_program_before(PINS, PREVIOUS.commit))
    request = program({**PLAIN, **dict.fromkeys(NEWER_ARGUMENTS, "")})
    assert "no data directory at /nowhere/data" in ask(file, REQUEST, request).stdout.decode()


@pytest.mark.parametrize("name", ["explain_silence", "taken_from"])
def test_program_with_a_current_status_is_not_sent_an_argument_that_it_refuses(file, name):
    """The program of 0.4.0 lacks these, but its status is like that of 0.5.0.

    It would pass every probe, and refuse the first one after the primary has failed.
    """
    file.write_text(file.read_text().replace(f" {name} ", " ", 1))
    request = program({**PLAIN, name: ""})
    assert "no data directory at /nowhere/data" in ask(file, REQUEST, request).stdout.decode()


OTHER_COMMANDS = {
    "a shell": "sh",
    "nothing at all": "",
    "another program": "cat /etc/passwd",
    "sftp": "/usr/lib/openssh/sftp-server",
    "a command behind ours": f"{REQUEST}; touch owned",
    "a command in the time limit": "timeout -k 2 $(touch owned) sh -s",
    "a file for a program": "timeout -k 2 5 sh -s /tmp/program",
    "another program to evaluate": """timeout -k 2 5 sh -c 'touch owned'""",
    "a command in the length": """timeout -k 2 5 sh -c 'exec 3<&0; eval "$(head -c 5; id)"'""",
    "no end of the length": """timeout -k 2 5 sh -c 'exec 3<&0; eval "$(head -c 5""",
    "an endless time limit": "timeout -k 2 99999999999 sh -s",
    "a second line": f"{REQUEST}\ntouch owned",
}


@pytest.mark.parametrize("what", OTHER_COMMANDS)
@pytest.mark.long
def test_other_ssh_commands_are_refused(file, what):
    answer = ask(file, OTHER_COMMANDS[what], program(PLAIN))
    assert answer.returncode == REFUSED
    assert re.fullmatch(rb"reason=refused: .*\n", answer.stdout)
    assert b"failoverd: refused: " in answer.stderr
    assert not (file.parent / "owned").exists()


def lines(**arguments):
    return "".join(f"FD_{n}={shlex.quote(v)}\n" for n, v in {**PLAIN, **arguments}.items())


TEXTS = {
    "another program than its own": lines() + "touch owned\n#!/bin/sh\n",
    "a command as a value": lines() + "FD_epoch=$(touch owned)\n#!/bin/sh\n",
    "a command behind a value": lines() + "FD_epoch='1'; touch owned\n#!/bin/sh\n",
    "a command between two values": lines() + "FD_epoch='1'$(touch owned)'2'\n#!/bin/sh\n",
    "a value that does not end": lines() + "FD_epoch='1\n#!/bin/sh\n",
    "half a request": lines(),
    "a variable of the shell": lines() + "PATH=/tmp\n#!/bin/sh\n",
    "an argument that nobody knows": lines() + "FD_x=1\n#!/bin/sh\n",
    "a name that is code": lines() + "FD_x;touch owned;y=1\n#!/bin/sh\n",
    "a variable of the program": lines() + "FD_name=1\n#!/bin/sh\n",
    "programs from elsewhere": lines(bin_dir="/tmp/evil") + "#!/bin/sh\n",
    "another data directory": lines(data_dir="/home") + "#!/bin/sh\n",
    "another server": lines(port="5433") + "#!/bin/sh\n",
    "another socket": lines(socket_dir="/tmp") + "#!/bin/sh\n",
    "another superuser": lines(superuser="mallory") + "#!/bin/sh\n",
    "a command to start it by": lines(start_command="touch\nowned") + "#!/bin/sh\n",
    "a command to stop it by": lines(stop_command="touch\nowned") + "#!/bin/sh\n",
    "a command before others": lines(become="touch owned") + "#!/bin/sh\n",
    "a log that is none": lines(verb="log", server_log="/etc/shadow") + "#!/bin/sh\n",
    "files of a pooler": lines(verb="databases", mode="read") + "#!/bin/sh\n",
    "an address": lines(verb="virtual_ip", mode="add", address="192.0.2.9/24") + "#!/bin/sh\n",
    "a verb of its own processes": lines(verb="rejoin_run") + "#!/bin/sh\n",
    "a verb that is code": lines(verb="status; touch owned") + "#!/bin/sh\n",
    "a setting that runs a command": lines(
        verb="rejoin_start", secret_settings="archive_command = 'touch owned'"
    ) + "#!/bin/sh\n",
    "a setting behind another": lines(
        verb="rejoin_start",
        secret_settings="primary_slot_name = 'a'\narchive_command = 'touch owned'",
    ) + "#!/bin/sh\n",
}  # fmt: skip


@pytest.mark.parametrize("what", TEXTS)
@pytest.mark.long
def test_malformed_or_unpinned_arguments_are_refused(file, what):
    answer = ask(file, REQUEST, TEXTS[what])
    assert answer.returncode == REFUSED, answer
    assert re.fullmatch(rb"reason=refused: .*\n", answer.stdout)
    assert not (file.parent / "owned").exists()


def test_pinned_service_overrides_requested_service(file):
    """The way a server is started can change after the program was installed."""
    made = installed({**PINS, "service": "postgresql-17"})
    file.write_text(made.partition("# ---- the program\n")[0] + 'echo "$FD_service"\n')
    request = lines(service="ssh") + "#!/bin/sh\n"
    assert ask(file, REQUEST, request).stdout == b"postgresql-17\n"


VALUES = {
    "epoch": "1'; drop table x; --",
    "slots": "a', ' '))); alter system set archive_command = 'x'; --",
    "slot": "a'; select 1; --",
    "pids": "1; select 1",
    "history": "1:a[$(touch owned)]",
    "timeline": "x[$(touch owned)]",
    "total": "a[$(touch owned)]",
    "start": "0/$(touch owned)",
    "forward": "nonce;touch owned",
    "expires": "99999+99999",
    "seconds": "5 sh -c touch",
    "arming": "../../x",
    "restore_primary_conninfo_b64": "'; x",
}


@pytest.mark.parametrize("name", VALUES)
@pytest.mark.parametrize("how", ["installed", "travelling"])
@pytest.mark.long
def test_values_cannot_inject_sql_or_shell_arithmetic(file, tmp_path, name, how):
    """This applies even without installation, because a primary's values reach its standbys."""
    text = program({**PLAIN, name: VALUES[name]})
    if how == "installed":
        answer = ask(file, REQUEST, text)
    else:
        answer = subprocess.run(
            ["sh", "-s"], input=text, capture_output=True, cwd=tmp_path, timeout=30, check=False
        )
    assert answer.returncode == CANNOT
    assert f"{name} contains an invalid character" in answer.stdout.decode()
    assert not (tmp_path / "owned").exists()


def test_installed_program_knows_verbs_and_arguments():
    assert {"status", "stop", "promote", "wal_receive", "databases", "rejoin_start"} <= verbs()
    assert {"data_dir", "epoch", "secret_passfile", "restore_primary_conninfo_b64"} <= names()
    assert not {"program", "file", "lines"} & names()


# The installed program accepts any text that the daemon can quote.


@pytest.mark.parametrize(
    "data_dir",
    [
        "/srv/a b",
        "/srv/o'brien",
        "/srv/'",
        "/srv/''x''",
        '/srv/$HOME `id` \\ "',
        "/srv/ü \u2028 é",
        "/srv/a\"'\"'b",
        "/srv/-x;|&",
    ],
)
@pytest.mark.long
def test_data_directory_with_special_characters_is_preserved(tmp_path, data_dir):
    file = tmp_path / "failoverd-host"
    pinned = {
        "data_dir": data_dir,
        "bin_dir": "/usr/lib/postgresql/15/bin",
        "port": "5432",
        "superuser": 'o\'x "y"',
    }
    file.write_text(installed(pinned))
    file.chmod(0o755)
    sent = program({**pinned, "verb": "status", "nonce": "abc", "system_identifier": ""})
    process = subprocess.run(
        [str(file)],
        input=sent,
        capture_output=True,
        timeout=60,
        check=False,
        env={"SSH_ORIGINAL_COMMAND": "timeout -k 2 9 sh -s", "PATH": os.environ["PATH"]},
    )
    output = process.stdout.decode()
    assert f"reason=no data directory at {data_dir}" in output, (
        process.returncode,
        output,
        process.stderr[-200:],
    )
    assert process.returncode == 12
