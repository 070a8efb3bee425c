"""Certificates renewed on disk apply to the next connection, and their expiry is reported."""

import asyncio
import time
from pathlib import Path

import asyncssh
import pytest
import yaml

from failoverd.config.certificates import (
    CertificateFile,
    RenewedContext,
    certificate_ends,
    verifying_context,
)
from failoverd.config.load import load
from failoverd.config.policy import certificate_files
from failoverd.survey.probes import daemon_host_readiness
from tests.support.api_server import TLS, authority, configured, daemon  # noqa: F401 - a fixture
from tests.support.certificates import issue, written

DAY_S = 86400.0


async def served_certificate(port: int, authority_file: Path) -> bytes | None:
    """Return the daemon's certificate from a handshake that trusts only the given CA."""
    context = verifying_context(authority_file)
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    tls = writer.get_extra_info("ssl_object")
    writer.close()
    return tls.getpeercert(binary_form=True)


async def test_daemon_serves_renewed_certificate_without_restart(tmp_path, authority):  # noqa: F811
    ca_file = tmp_path / "authority.crt"
    async with daemon(configured(tmp_path, TLS)) as listening:
        before = await served_certificate(listening.port, ca_file)
        renewed = written(tmp_path, "renewed", issue("failoverd", authority))
        # Replace only the certificate. The old pair is served until the new key arrives too.
        renewed.with_suffix(".crt").rename(tmp_path / "failoverd.crt")
        assert await served_certificate(listening.port, ca_file) == before
        renewed.rename(tmp_path / "failoverd.pem")
        after = await served_certificate(listening.port, ca_file)
    assert after not in (None, before)


def test_replaced_ca_file_is_reloaded(tmp_path):
    file = written(tmp_path, "one", issue("one")).with_suffix(".crt")
    context = RenewedContext(file)
    first_context = context.now()
    assert context.now() is first_context
    written(tmp_path, "other", issue("the other")).with_suffix(".crt").rename(file)
    (certificate,) = context.now().get_ca_certs()
    assert "the other" in str(certificate["subject"])
    file.unlink()
    assert context.now().get_ca_certs() == [certificate]


def days_left(file: CertificateFile) -> int:
    return round((certificate_ends(file) - time.time()) / DAY_S)


def test_chain_expires_with_first_certificate_and_ca_bundle_with_last(tmp_path):
    bundle = tmp_path / "both.crt"
    bundle.write_bytes(
        b"".join(
            written(tmp_path, name, issue(name, days_left=days)).with_suffix(".crt").read_bytes()
            for name, days in (("old", 3), ("new", 90))
        )
    )
    assert days_left(CertificateFile(bundle, True)) == 3
    assert days_left(CertificateFile(bundle, True, has_authorities=True)) == 90


@pytest.mark.parametrize("text", ["", "-----BEGIN CERTIFICATE-----\n", "no certificate", None])
def test_file_without_certificate_has_no_expiry(tmp_path, text):
    file = tmp_path / "file"
    if text is not None:
        file.write_text(text)
    assert certificate_ends(CertificateFile(file, True)) is None


async def test_readiness_reports_expiry_of_every_configured_certificate(tmp_path, authority):  # noqa: F811
    key = asyncssh.generate_private_key("ssh-ed25519")
    signed = key.generate_user_certificate(key, "failoverd", valid_before="+5d")
    (tmp_path / "id-cert.pub").write_bytes(signed.export_certificate())
    file = configured(tmp_path, TLS)
    sql_section = f"sql: {{sslmode: verify-full, sslrootcert: {tmp_path}/authority.crt}}\n"
    text = file.read_text().replace("key_file: /key", f"key_file: {tmp_path}/id")
    file.write_text(text.replace("    ssh:", f"    {sql_section}    ssh:"))
    configuration = load(file, check_files=False)
    (cluster,) = configuration.clusters.values()
    files = certificate_files(configuration.daemon, cluster)
    certificates = (await daemon_host_readiness(tmp_path, files, in_daemon=True)).certificates
    days = {
        Path(entry.file).name: round((entry.ends_at - time.time()) / DAY_S)
        for entry in certificates
    }
    assert days == {"id-cert.pub": 5, "failoverd.crt": 5, "authority.crt": 5}
    assert [entry.file for entry in certificates if not entry.is_needed] == [
        str(tmp_path / "failoverd.crt")
    ]


@pytest.mark.parametrize("has_keeper", [True, False])
def test_replication_roles_files_are_the_daemons_own_only_with_a_keeper(tmp_path, has_keeper):
    role = {"user": "copier", "sslrootcert": "/ca.crt", "sslcert": "/role.crt", "sslkey": "/key"}
    cluster = {"nodes": {"pg1": {"host": "a"}, "pg2": {"host": "b"}}, "replication": role}
    cluster |= {"keeper": {}, "synchronous": "strict"} if has_keeper else {}
    (tmp_path / "config.yaml").write_text(yaml.safe_dump({"clusters": {"main": cluster}}))
    configuration = load(tmp_path / "config.yaml", check_files=False)
    files = certificate_files(configuration.daemon, configuration.clusters["main"])
    names = {file.path.name for file in files if file.path.suffix == ".crt"}
    assert names == ({"ca.crt", "role.crt"} if has_keeper else set())
