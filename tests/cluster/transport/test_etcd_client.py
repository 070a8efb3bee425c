"""The etcd client against a real local etcd."""

import asyncio
from pathlib import Path

import aiohttp
import pytest

from failoverd import clock
from failoverd.config.daemon_section import Leadership
from failoverd.demo.postgres import free_ports
from failoverd.transport.etcd import EtcdClient, EtcdFailed
from tests.cluster.harness.etcd import Store, at, until_answered
from tests.support.certificates import issue, written
from tests.support.waiting import in_vain

pytestmark = [pytest.mark.lab, pytest.mark.timeout(90)]  # needs etcd, but not root


async def test_unreachable_or_hung_member_is_skipped(store, tmp_path):
    (tmp_path / "other").mkdir()
    other = Store(tmp_path / "other")
    await asyncio.to_thread(other.wait)
    try:
        gone = f"http://127.0.0.1:{free_ports(1)[0]}"
        client = EtcdClient(at(gone, other.url, store.url))
        assert await client.read("/t/", 20.0) == {}
        other.pause()
        # Waiting for the suspended member would use up the whole timeout.
        assert await client.read("/t/", 20.0) == {}
        await client.close()
    finally:
        other.end()


async def test_renewing_a_revoked_lease_returns_zero(store, tmp_path):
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


async def test_password_login_works_and_a_wrong_password_is_reported_but_not_shown(store, tmp_path):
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
            response = await session.post(f"{store.url}/v3/{path}", json=body)
            assert response.status == 200, await response.text()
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


async def _post(url: str, path: str, body: dict[str, object], token: str = "") -> dict[str, str]:
    headers = {"Authorization": token} if token else {}
    async with aiohttp.ClientSession(headers=headers) as session:
        response = await session.post(f"{url}/v3/{path}", json=body)
        assert response.status == 200, await response.text()
        return await response.json()


async def test_client_logs_in_again_after_a_user_change_invalidates_its_jwt(tmp_path):
    key, public = tmp_path / "key", tmp_path / "public"
    for arguments in (
        ["genrsa", "-out", key, "2048"],
        ["rsa", "-in", key, "-pubout", "-out", public],
    ):
        process = await asyncio.create_subprocess_exec("openssl", *map(str, arguments), stderr=-3)
        assert await process.wait() == 0
    token = f"jwt,pub-key={public},priv-key={key},sign-method=RS256,ttl=5m"
    store = Store(tmp_path, "--auth-token", token)
    try:
        await asyncio.to_thread(store.wait)
        root = {"name": "root", "password": "r00t"}
        await _post(store.url, "auth/user/add", root)
        await _post(store.url, "auth/role/add", {"name": "root"})
        await _post(store.url, "auth/user/grant", {"user": "root", "role": "root"})
        await _post(store.url, "auth/enable", {})
        client = EtcdClient(as_root(tmp_path, store.url, "r00t"))
        await client.put("/t/x", "1", 0, 10.0)
        admin = (await _post(store.url, "auth/authenticate", root))["token"]
        await _post(store.url, "auth/user/add", {"name": "new", "password": "x"}, admin)
        await client.put("/t/x", "2", 0, 10.0)
        assert (await client.read("/t/", 10.0))["/t/x"].value == "2"
        await client.close()
    finally:
        store.end()


async def test_tls_verifies_the_server_and_presents_the_client_certificate(
    tmp_path,
):
    authority = issue("the store's authority")
    stranger = written(tmp_path, "stranger", issue("a stranger"))
    ours = written(tmp_path, "authority", authority)
    chain = written(tmp_path, "store.example", issue("store.example", authority))
    expired = written(tmp_path, "expired", issue("store.example", authority, days_left=-1))

    def tls_options(root: Path, shown: Path | None = chain) -> dict[str, str]:
        own = {} if shown is None else {"cert_file": str(shown), "key_file": str(shown)}
        return {"ca_file": str(root), **own}

    async def refused(url: str, options: dict[str, str]) -> str:
        client = EtcdClient(at(url, **options))
        try:
            with pytest.raises(EtcdFailed) as failed:
                await client.read("/t/", 3.0)
            return str(failed.value)
        finally:
            await client.close()

    async def wait_for_error(url: str, options: dict[str, str], word: str) -> None:
        """Retry until the error contains `word`, as etcd may still be starting."""
        deadline = clock.monotonic() + 30
        while word not in (last := await refused(url, options)):
            if clock.monotonic() > deadline:
                raise in_vain(30, f"{word!r} is reported", last)
            await asyncio.sleep(0.05)

    def start_store(certificate: Path, name: str) -> Store:
        (tmp_path / name).mkdir()
        return Store(
            tmp_path / name, "--cert-file", str(certificate), "--key-file", str(certificate),
            "--trusted-ca-file", str(ours.with_suffix(".crt")), "--client-cert-auth",
            scheme="https",
        )  # fmt: skip

    store, late = start_store(chain, "good"), start_store(expired, "late")
    try:
        trusting = EtcdClient(at(store.url, **tls_options(ours)))
        await until_answered(trusting)
        await trusting.close()
        await wait_for_error(store.url, tls_options(stranger), "certificate")
        await wait_for_error(late.url, tls_options(ours), "certificate")
        elsewhere = store.url.replace("127.0.0.1", "localhost")
        await wait_for_error(elsewhere, tls_options(ours), "certificate")
        await refused(store.url, tls_options(ours, None))  # etcd requires a client certificate
        await refused(store.url.replace("https", "http"), tls_options(ours))
    finally:
        store.end()
        late.end()
