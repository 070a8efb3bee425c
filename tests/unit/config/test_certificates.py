"""Certificates renewed on disk apply to the next connection, and their expiry is reported."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import asyncssh
import pytest

from failoverd.config.certificates import (
    CertificateFile,
    RenewedContext,
    certificate_ends,
    verifying_context,
)
from failoverd.config.load import load
from failoverd.config.policy import certificate_files
from failoverd.probe.readiness import daemon_host_readiness
from tests.support.api_server import TLS, authority, configured, daemon  # noqa: F401 - a fixture
from tests.support.certificates import issue, written

DAY_S = 86400.0


async def shown_by(port: int, authority_file: Path) -> bytes | None:
    """Return the daemon's certificate from a handshake that trusts only the given CA."""
    context = verifying_context(authority_file)
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    tls = writer.get_extra_info("ssl_object")
    writer.close()
    return tls.getpeercert(binary_form=True)


async def test_the_daemon_shows_a_renewed_certificate_without_a_restart(tmp_path, authority):  # noqa: F811
    ours = tmp_path / "authority.crt"
    async with daemon(configured(tmp_path, TLS)) as listening:
        before = await shown_by(listening.port, ours)
        renewed = written(tmp_path, "renewed", issue("failoverd", authority))
        # Replace only the certificate. The old pair is served until the new key arrives too.
        renewed.with_suffix(".crt").rename(tmp_path / "failoverd.crt")
        assert await shown_by(listening.port, ours) == before
        renewed.rename(tmp_path / "failoverd.pem")
        after = await shown_by(listening.port, ours)
    assert after not in (None, before)


def test_an_authority_that_was_replaced_is_followed(tmp_path):
    file = written(tmp_path, "one", issue("one")).with_suffix(".crt")
    followed = RenewedContext(file)
    known = followed.now()
    assert followed.now() is known
    written(tmp_path, "other", issue("the other")).with_suffix(".crt").rename(file)
    (found,) = followed.now().get_ca_certs()
    assert "the other" in str(found["subject"])
    file.unlink()
    assert followed.now().get_ca_certs() == [found]


def days_left(file: CertificateFile) -> int:
    return round((certificate_ends(file) - time.time()) / DAY_S)


def test_of_a_chain_the_first_end_counts_and_of_authorities_the_last(tmp_path):
    both = tmp_path / "both.crt"
    both.write_bytes(
        b"".join(
            written(tmp_path, name, issue(name, days_left=days)).with_suffix(".crt").read_bytes()
            for name, days in (("old", 3), ("new", 90))
        )
    )
    assert days_left(CertificateFile(both, True)) == 3
    assert days_left(CertificateFile(both, True, has_authorities=True)) == 90


@pytest.mark.parametrize("text", ["", "-----BEGIN CERTIFICATE-----\n", "no certificate", None])
def test_a_file_without_a_certificate_has_no_end(tmp_path, text):
    file = tmp_path / "file"
    if text is not None:
        file.write_text(text)
    assert certificate_ends(CertificateFile(file, True)) is None


async def test_the_end_of_what_we_show_and_believe_is_looked_at(tmp_path, authority):  # noqa: F811
    key = asyncssh.generate_private_key("ssh-ed25519")
    signed = key.generate_user_certificate(key, "failoverd", valid_before="+5d")
    (tmp_path / "id-cert.pub").write_bytes(signed.export_certificate())
    file = configured(tmp_path, TLS)
    believes = f"sql: {{sslmode: verify-full, sslrootcert: {tmp_path}/authority.crt}}\n"
    text = file.read_text().replace("key_file: /key", f"key_file: {tmp_path}/id")
    file.write_text(text.replace("    ssh:", f"    {believes}    ssh:"))
    configuration = load(file, check_files=False)
    (cluster,) = configuration.clusters.values()
    files = certificate_files(configuration.daemon, cluster)
    found = (await daemon_host_readiness(tmp_path, files, in_daemon=True)).certificates
    days = {Path(one.file).name: round((one.ends_at - time.time()) / DAY_S) for one in found}
    assert days == {"id-cert.pub": 5, "failoverd.crt": 5, "authority.crt": 5}
    assert [one.file for one in found if not one.is_needed] == [str(tmp_path / "failoverd.crt")]
