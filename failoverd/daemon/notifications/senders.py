"""Sends one notification to a command or to a webhook, signed if the webhook has a secret."""

import asyncio
import hashlib
import hmac
import json

import aiohttp

from failoverd.config.certificates import verifying_context
from failoverd.config.daemon_section import Notify, Webhook
from failoverd.config.files import SecretMissing, reveal
from failoverd.text import visible
from failoverd.transport.local import run_program

OK = range(200, 300)


def signature(body: bytes, secret: str) -> str:
    """Return the body's signature for the `X-Failoverd-Signature` header."""
    return "sha256=" + hmac.new(secret.encode(), body, hashlib.sha256).hexdigest()


class NotTold(Exception):  # noqa: N818  # The name states what happened.
    """A delivery attempt failed. `reached` is True if the receiver answered and rejected it."""

    def __init__(self, why: str, *, reached: bool = False) -> None:
        super().__init__(why)
        self.reached = reached


async def post_webhook(webhook: Webhook, body: bytes) -> None:
    """Post the body to a webhook, using the proxies set in the environment.

    Raises NotTold. Its message never contains the URL, which may be a secret.
    """
    headers = {"Content-Type": "application/json", "User-Agent": "failoverd"}
    try:
        url = reveal(webhook.url_secret) if webhook.url_secret is not None else webhook.url or ""
        if webhook.secret is not None:
            headers["X-Failoverd-Signature"] = signature(body, reveal(webhook.secret))
        async with (
            asyncio.timeout(webhook.timeout),
            aiohttp.ClientSession(headers=headers, trust_env=True) as session,
        ):
            over_tls = url.lower().startswith("https:")
            # Build a context each time: the system's CAs can change, and aiohttp's own has none.
            tls = await asyncio.to_thread(verifying_context, None) if over_tls else True
            response = await session.post(url, data=body, ssl=tls, allow_redirects=False)
    except SecretMissing as error:
        raise NotTold(str(error)) from None
    except TimeoutError:
        raise NotTold(f"no answer in {webhook.timeout:g} s") from None
    except aiohttp.InvalidURL, UnicodeError:  # UnicodeError means an invalid host name.
        raise NotTold("the URL is invalid") from None
    except Exception as error:  # noqa: BLE001 - a failed delivery must never stop monitoring
        reason = getattr(error, "strerror", None) or type(error).__name__
        raise NotTold(f"the webhook cannot be reached: {reason}") from None
    if response.status not in OK:
        raise NotTold(f"it returned HTTP {response.status}", reached=True)


MAX_REASON_CHARS = 250


async def send(receiver: Notify, document: dict[str, object]) -> None:
    """Make one delivery attempt. Raises NotTold."""
    if receiver.webhook is not None:
        # Chat services display the `text` field and reject a message without it.
        text = f"{document.get('cluster', 'failoverd')}: {document.get('sentence', '')}"
        await post_webhook(receiver.webhook, json.dumps({"text": text, **document}).encode())
        return
    command = receiver.command
    assert command is not None
    variables = {
        f"FAILOVERD_{key.upper()}": visible(str(document.get(key) or ""))
        for key in ("kind", "cluster", "sentence", "incident")
    }
    body = json.dumps(document).encode()
    done = await run_program(
        command.argv, timeout_s=command.timeout, stdin=body, environment=variables
    )
    if done.exit_status != 0:
        reason = f"it {done.failure}"[:MAX_REASON_CHARS]
        raise NotTold(reason, reached=done.exit_status is not None)
