"""Send commands to HAProxy's runtime API and read their output.

Source: HAProxy, "Management Guide", 9.3 (Unix socket commands).
"""

import asyncio
from collections.abc import Sequence

from failoverd.config.redirect_section import Haproxy

LONGEST_ANSWER = 1 << 20


async def ask(api: Haproxy, commands: Sequence[str]) -> str:
    """Send the commands and return their output. Raises OSError, including TimeoutError."""
    async with asyncio.timeout(api.timeout):
        if api.socket is not None:
            reader, writer = await asyncio.open_unix_connection(str(api.socket))
        else:
            reader, writer = await asyncio.open_connection(api.host, api.port)
        try:
            writer.write((";".join(commands) + "\n").encode())
            await writer.drain()
            answer = await reader.read(LONGEST_ANSWER)
            while len(answer) < LONGEST_ANSWER and (more := await reader.read(LONGEST_ANSWER)):
                answer += more
        finally:
            # Abort rather than close, which would wait forever for a hung peer to read our data.
            writer.transport.abort()
    return answer.decode(errors="replace")
