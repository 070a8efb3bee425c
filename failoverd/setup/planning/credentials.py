"""Reads failoverd's SSH key and passwords from their files, or generates them."""

import secrets
from pathlib import Path

import asyncssh

from failoverd.config.grants import verifier
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.planning.plan import Secrets
from failoverd.setup.record.record import read_file


def read_secrets(local: Shell, key: Path, *passwords: Path | None, ecdsa: bool = False) -> Secrets:
    """Read the SSH key and passwords, generating missing ones without writing them.

    A new key is of type Ed25519, unless `ecdsa` is true. Raises SetupError if an existing key or
    password is unusable.
    """
    algorithm = "ecdsa-sha2-nistp384" if ecdsa else "ssh-ed25519"
    new_key = asyncssh.generate_private_key(algorithm, comment="failoverd")
    private = read_file(local, str(key)) or new_key.export_private_key().decode()
    try:
        kind, public, *_ = asyncssh.import_private_key(private).export_public_key().split()
    except ValueError as error:
        raise SetupError(f"{key} cannot be used as failoverd's SSH key: {error}") from None
    values = ["" if file is None else read_password(local, file) for file in passwords]
    return Secrets(private, f"{kind.decode()} {public.decode()} failoverd", *values)


def read_password(local: Shell, file: Path) -> str:
    """Return the password in the file, or a new one if there is none."""
    password = read_file(local, str(file)).partition("\n")[0] or secrets.token_hex(16)
    try:
        verifier(password)
    except ValueError:
        raise SetupError(
            f"the password in {file} is not printable ASCII, so setup cannot set it. Change it, or"
            " move the file away so that setup generates a new one. Nothing was changed."
        ) from None
    return password
