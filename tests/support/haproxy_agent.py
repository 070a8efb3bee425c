"""A client that queries an agent check as HAProxy does."""

import asyncio

from tests.support.waiting import in_vain


async def word(port, timeout_s=20):
    """Wait until the port accepts connections, and return the agent's reply."""
    try:
        async with asyncio.timeout(timeout_s):
            while True:
                try:
                    reader, writer = await asyncio.open_connection("127.0.0.1", port)
                except OSError:
                    await asyncio.sleep(0.01)
                    continue
                reply = await reader.read()
                writer.close()
                return reply
    except TimeoutError:
        raise in_vain(timeout_s, "somebody listens") from None
