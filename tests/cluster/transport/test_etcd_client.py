"""The client of etcd alone, against a real one on this machine."""

from __future__ import annotations

import asyncio
from pathlib import Path

import aiohttp
import pytest

from failoverd import clock
from failoverd.config.models import Leadership
from failoverd.demo.postgres import free_ports
from failoverd.transport.etcd import EtcdClient, EtcdFailed
from tests.cluster.harness.etcd import Store, at, until_answered
from tests.support.certificates import issue, written
from tests.support.waiting import in_vain

pytestmark = [pytest.mark.lab, pytest.mark.timeout(90)]  # needs etcd, and no root


async def test_a_member_that_is_gone_or_stopped_is_passed_over(store, tmp_path):
    (tmp_path / "other").mkdir()
    other = Store(tmp_path / "other")
    await asyncio.to_thread(other.wait)
    try:
        gone = f"http://127.0.0.1:{free_ports(1)[0]}"
        client = EtcdClient(at(gone, other.url, store.url))
        assert await client.read("/t/", 20.0) == {}
        other.pause()
        # Whoever waited for the one that is stopped would wait for all of this.
        assert await client.read("/t/", 20.0) == {}
        await client.close()
    finally:
        other.end()


async def test_a_renewal_of_what_has_ended_is_none(store, tmp_path):
    client = EtcdClient(
        at(
            store.url,
        )
    )
    granted = await client.grant(5, 10.0)
    assert await client.keep_alive(granted.lease, 10.0) > 0
    await client.revoke(granted.lease, 10.0)
    assert await client.keep_alive(granted.lease, 10.0) == 0
    await client.revoke(granted.lease, 10.0)
    await client.close()


def as_root(place: Path, url: str, password: str) -> Leadership:
    file = place / f"{password}.password"
    file.write_text(f"{password}\n")
    return at(url, user="root", password_file=str(file))


async def test_with_user_and_password_a_wrong_one_is_told_and_never_shown(store, tmp_path):
    admin = EtcdClient(
        at(
            store.url,
        )
    )
    await admin.put("/t/x", "1", 0, 10.0)
    for path, body in (
        ("auth/user/add", {"name": "root", "password": "r00t"}),
        ("auth/role/add", {"name": "root"}),
        ("auth/user/grant", {"user": "root", "role": "root"}),
        ("auth/enable", {}),
    ):
        async with aiohttp.ClientSession() as session:
            answered = await session.post(f"{store.url}/v3/{path}", json=body)
            assert answered.status == 200, await answered.text()
    with pytest.raises(EtcdFailed):
        await admin.read("/t/", 10.0)
    await admin.close()
    right = EtcdClient(as_root(tmp_path, store.url, "r00t"))
    assert (await right.read("/t/", 10.0))["/t/x"].value == "1"
    right._token = "gone.1"
    assert "/t/x" in await right.read("/t/", 10.0)
    await right.close()
    wrong = EtcdClient(as_root(tmp_path, store.url, "hunter2"))
    with pytest.raises(EtcdFailed) as failed:
        await wrong.read("/t/", 10.0)
    assert "authentication failed" in str(failed.value)
    assert "hunter2" not in str(failed.value)
    await wrong.close()


async def _tell(url: str, path: str, body: dict[str, object], token: str = "") -> dict[str, str]:
    headers = {"Authorization": token} if token else {}
    async with aiohttp.ClientSession(headers=headers) as session:
        answered = await session.post(f"{url}/v3/{path}", json=body)
        assert answered.status == 200, await answered.text()
        return await answered.json()


async def test_with_jwt_a_change_of_any_user_is_followed_by_a_new_login(tmp_path):
    key, public = tmp_path / "key", tmp_path / "public"
    for words in (["genrsa", "-out", key, "2048"], ["rsa", "-in", key, "-pubout", "-out", public]):
        made = await asyncio.create_subprocess_exec("openssl", *map(str, words), stderr=-3)
        assert await made.wait() == 0
    token = f"jwt,pub-key={public},priv-key={key},sign-method=RS256,ttl=5m"
    store = Store(tmp_path, "--auth-token", token)
    try:
        await asyncio.to_thread(store.wait)
        root = {"name": "root", "password": "r00t"}
        await _tell(store.url, "auth/user/add", root)
        await _tell(store.url, "auth/role/add", {"name": "root"})
        await _tell(store.url, "auth/user/grant", {"user": "root", "role": "root"})
        await _tell(store.url, "auth/enable", {})
        client = EtcdClient(as_root(tmp_path, store.url, "r00t"))
        await client.put("/t/x", "1", 0, 10.0)
        admin = (await _tell(store.url, "auth/authenticate", root))["token"]
        await _tell(store.url, "auth/user/add", {"name": "new", "password": "x"}, admin)
        await client.put("/t/x", "2", 0, 10.0)
        assert (await client.read("/t/", 10.0))["/t/x"].value == "2"
        await client.close()
    finally:
        store.end()


async def test_a_certificate_of_somebody_else_is_not_believed_and_one_that_is_wanted_is_shown(
    tmp_path,
):
    authority = issue("the store's authority")
    stranger = written(tmp_path, "stranger", issue("a stranger"))
    ours = written(tmp_path, "authority", authority)
    chain = written(tmp_path, "store.example", issue("store.example", authority))
    expired = written(tmp_path, "expired", issue("store.example", authority, days_left=-1))

    def seen_with(root: Path, shown: Path | None = chain) -> dict[str, str]:
        own = {} if shown is None else {"cert_file": str(shown), "key_file": str(shown)}
        return {"ca_file": str(root), **own}

    async def refused(url: str, known: dict[str, str]) -> str:
        client = EtcdClient(at(url, **known))
        try:
            with pytest.raises(EtcdFailed) as failed:
                await client.read("/t/", 3.0)
            return str(failed.value)
        finally:
            await client.close()

    async def told(url: str, known: dict[str, str], word: str) -> None:
        """Once it listens at all: etcd takes connections before it answers them."""
        deadline = clock.monotonic() + 30
        while word not in (last := await refused(url, known)):
            if clock.monotonic() > deadline:
                raise in_vain(30, f"{word!r} is told", last)
            await asyncio.sleep(0.05)

    def begin(certificate: Path, below: str) -> Store:
        (tmp_path / below).mkdir()
        return Store(
            tmp_path / below, "--cert-file", str(certificate), "--key-file", str(certificate),
            "--trusted-ca-file", str(ours.with_suffix(".crt")), "--client-cert-auth",
            scheme="https",
        )  # fmt: skip

    store, late = begin(chain, "good"), begin(expired, "late")
    try:
        known = EtcdClient(at(store.url, **seen_with(ours)))
        await until_answered(known)
        await known.close()
        await told(store.url, seen_with(stranger), "certificate")
        await told(late.url, seen_with(ours), "certificate")
        elsewhere = store.url.replace("127.0.0.1", "localhost")
        await told(elsewhere, seen_with(ours), "certificate")
        await refused(store.url, seen_with(ours, None))  # etcd wants to see one
        await refused(store.url.replace("https", "http"), seen_with(ours))
    finally:
        store.end()
        late.end()
