"""Notifications are delivered in order, retried, kept across restarts, and never block."""

import json
import ssl

import pytest

from failoverd.config.daemon_section import Notify, Webhook
from failoverd.daemon.notifications import delivery, senders
from failoverd.daemon.notifications.senders import signature
from tests.support.api_server import authority
from tests.support.certificates import issue, written
from tests.support.metrics import MetricsPage, served
from tests.support.notifications import SAID, hook, next_of, telling
from tests.support.waiting import until

__all__ = ["authority"]


@pytest.mark.parametrize("output", ["\x00\x00login: ", "\udce4", "\ud83d"])
async def test_invalid_characters_in_quoted_output_do_not_stop_delivery(tmp_path, output):
    program, received = tmp_path / "tell", tmp_path / "got"
    program.write_text(f'#!/bin/sh\necho "$FAILOVERD_KIND" >>{received}\n')
    program.chmod(0o755)
    sentence = f"blocked: the command /etc/failoverd/fence ended with 1: {output}"
    async with telling([{"command": {"argv": [str(program)]}}], tmp_path) as running:
        running.note({"kind": "blocked", "sentence": sentence})
        running.note({"kind": "succeeded", "sentence": "well"})
        await until(
            lambda: received.exists() and received.read_text() == "blocked\nsucceeded\n",
            "both are told",
        )


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(delivery, "FIRST_AGAIN_S", 0.01)


async def test_webhook_receives_signed_document(tmp_path, quick):
    secret = tmp_path / "secret"
    secret.write_text("hunter2\n")
    async with hook([]) as (url, received):
        receivers = [{"webhook": {"url": url, "secret": {"file": str(secret)}}}]
        async with telling(receivers, tmp_path) as running:
            running.note(SAID)
            _, headers, body = await next_of(received)
    assert json.loads(body)["sentence"] == "why"
    assert headers["X-Failoverd-Signature"] == signature(body, "hunter2")
    assert b"hunter2" not in body


@pytest.mark.parametrize(
    ("trusted", "error"), [("authority", ""), ("another", "certificate verify failed")]
)
async def test_webhook_certificate_is_verified_against_system_authorities(
    tmp_path, monkeypatch, authority, trusted, error
):
    written(tmp_path, "another", issue("another authority"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / f"{trusted}.crt"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "failoverd.pem")
    async with hook([], tls) as (url, _):
        for address in (url, url.replace("https:", "HTTPS:")):
            config = Webhook(url=url).model_copy(update={"url": address})
            posting = senders.post_webhook(config, b"{}")
            if error:
                with pytest.raises(senders.NotTold, match=error):
                    await posting
            else:
                await posting


async def test_failed_delivery_is_retried_before_later_notifications(tmp_path, quick):
    metrics = MetricsPage()
    async with (
        hook([500, 503]) as (url, received),
        telling([{"webhook": {"url": url}}], tmp_path, metrics) as running,
    ):
        running.note(SAID)
        running.note({"kind": "succeeded"})
        kinds = [json.loads((await next_of(received))[2])["kind"] for _ in range(4)]
        await until(lambda: not list(tmp_path.rglob("*.json")), "nothing is left to tell")
    assert kinds == ["blocked", "blocked", "blocked", "succeeded"]
    name = "failoverd_notifications_total"
    counted = {dict(k[1])["outcome"]: v for k, v in served(metrics).items() if k[0] == name}
    assert counted == {"told": 2, "failed": 2, "given_up": 0, "dropped": 0}


async def test_permanently_rejected_notification_does_not_block_later_ones(tmp_path, quick):
    """Chat services reject messages that they cannot display."""
    async with (
        hook([400] * 50) as (url, received),
        telling([{"webhook": {"url": url}}], tmp_path) as running,
    ):
        running.note(SAID)
        running.note({"kind": "split_brain"})
        while json.loads((await next_of(received))[2])["kind"] != "split_brain":
            pass


async def test_webhook_body_has_text_field_for_chat_services(tmp_path, quick):
    async with (
        hook([]) as (url, received),
        telling([{"webhook": {"url": url}}], tmp_path) as running,
    ):
        running.note(SAID)
        assert json.loads((await next_of(received))[2])["text"] == "main: why"


@pytest.mark.parametrize("host", ["hooks..example", "a" * 64 + ".example"])
async def test_invalid_secret_url_does_not_affect_other_receivers(tmp_path, quick, host):
    """A secret URL is read at delivery, so the configuration check does not validate it."""
    secret = tmp_path / "url"
    secret.write_text(f"http://{host}/x")
    secret.chmod(0o600)
    async with hook([]) as (url, received):
        receivers = [
            {"name": "chat", "webhook": {"url_secret": {"file": str(secret)}}},
            {"webhook": {"url": url}},
        ]
        async with telling(receivers, tmp_path) as running:
            running.note(SAID)
            await next_of(received)
            running.note(SAID)
            await next_of(received)


async def test_webhook_uses_proxy_from_environment(tmp_path, quick, monkeypatch):
    async with hook([]) as (url, received):
        monkeypatch.setenv("http_proxy", url.removesuffix("/hook"))
        monkeypatch.setenv("no_proxy", "")
        await senders.post_webhook(Webhook(url="http://192.0.2.9/hook"), b"{}")
        assert (await next_of(received))[1]["Host"] == "192.0.2.9"


@pytest.mark.parametrize("output", ["\x00\x00login: ", "\udce4", "\ud83d"])
async def test_sentence_of_invalid_characters_is_delivered(tmp_path, quick, output):
    """Some power switches print NUL, and a Latin-1 terminal produces invalid UTF-8."""
    program, received = tmp_path / "tell", tmp_path / "got"
    program.write_text(f'#!/bin/sh\necho "$FAILOVERD_KIND" >>{received}\n')
    program.chmod(0o755)
    async with telling([{"command": {"argv": [str(program)]}}], tmp_path) as running:
        running.note({"kind": "blocked", "sentence": output})
        running.note({"kind": "succeeded", "sentence": "well"})
        await until(
            lambda: received.exists() and "succeeded" in received.read_text(), "all is told"
        )
    assert received.read_text().split() == ["blocked", "succeeded"]


async def test_undelivered_notification_is_sent_after_restart(tmp_path, quick):
    receivers = [{"webhook": {"url": "http://127.0.0.1:9/hook"}}]
    async with telling(receivers, tmp_path) as running:
        running.note(SAID)
        await until(lambda: list(tmp_path.rglob("*.json")), "it is kept")
    async with hook([]) as (url, received), telling([{"webhook": {"url": url}}], tmp_path):
        assert json.loads((await next_of(received))[2])["sentence"] == "why"


async def test_command_receives_document_and_is_retried_until_it_succeeds(tmp_path, quick):
    program = tmp_path / "tell"
    program.write_text(
        f"#!/bin/sh\ncat >>{tmp_path}/got; echo >>{tmp_path}/got\n"
        f'test -e {tmp_path}/tried && {{ echo "$FAILOVERD_KIND" >{tmp_path}/well; exit 0; }}\n'
        f"touch {tmp_path}/tried; exit 1\n"
    )
    program.chmod(0o755)
    async with telling([{"command": {"argv": [str(program)]}}], tmp_path) as running:
        running.note(SAID)
        await until((tmp_path / "well").exists, "it is well done")
        await until(lambda: not list(tmp_path.rglob("*.json")), "nothing is left to tell")
    lines = [json.loads(line) for line in (tmp_path / "got").read_text().splitlines()]
    assert [item["sentence"] for item in lines] == ["why", "why"]
    assert lines[0]["id"] == lines[1]["id"]
    assert (tmp_path / "well").read_text() == "blocked\n"


async def test_unreachable_receiver_does_not_delay_others(tmp_path, quick):
    async with hook([]) as (url, received):
        receivers = [
            {"name": "deaf", "webhook": {"url": "http://127.0.0.1:9/hook"}},
            {"webhook": {"url": url}},
        ]
        async with telling(receivers, tmp_path) as running:
            running.note(SAID)
            _, _, body = await next_of(received)
    assert json.loads(body)["sentence"] == "why"


@pytest.mark.parametrize(
    ("written", "wrong"),
    [
        ({"webhook": {"url": "ftp://x"}}, "is not an HTTP URL; write a URL such as https://"),
        ({"webhook": {"url": "http://hooks..example/x"}}, "has an invalid host or port"),
        ({"webhook": {}}, "must have exactly one URL; write either url or url_secret"),
        ({}, "must be exactly one notification target; write {webhook"),
        ("pagerduty", "is not a notification target; write {webhook"),
    ],
)
def test_invalid_receiver_is_rejected_with_example(written, wrong):
    with pytest.raises(ValueError, match=wrong.replace("{", r"\{")):
        Notify.model_validate(written)
