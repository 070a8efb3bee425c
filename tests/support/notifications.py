"""A webhook receiver and a notifier that sends to it."""

import asyncio
import contextlib

from aiohttp import web
from aiohttp.test_utils import TestServer

from failoverd.config.daemon_section import Notify
from failoverd.daemon.notifications.delivery import Notifications
from failoverd.observability.daemon_metrics import DaemonMetrics

WITHIN_S = 30


@contextlib.asynccontextmanager
async def telling(destinations, directory, metrics=None):
    """Run a notifier for these destinations, as the daemon does."""
    running = Notifications(
        [Notify(**destination) for destination in destinations],
        directory,
        metrics or DaemonMetrics(),
    )
    task = asyncio.create_task(running.run())
    try:
        yield running
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        running.close()


@contextlib.asynccontextmanager
async def hook(answers, tls=None):
    """Serve a webhook that replies with these statuses. Yield its URL and its request queue."""
    requests = asyncio.Queue()

    async def post(request):
        body = await request.read()
        status = answers.pop(0) if answers else 200
        requests.put_nowait((status, dict(request.headers), body))
        return web.Response(status=status)

    app = web.Application()
    app.router.add_post("/hook", post)
    server = TestServer(app, scheme="http" if tls is None else "https")
    await server.start_server(ssl=tls)
    async with server:
        yield str(server.make_url("/hook")), requests


async def next_of(queue):
    async with asyncio.timeout(WITHIN_S):
        return await queue.get()


SAID = {"kind": "blocked", "cluster": "main", "sentence": "why"}
