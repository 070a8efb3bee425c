"""The hash of a certificate follows its signature, and malformed input raises nothing."""

import datetime as dt
import hashlib
import random

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from failoverd.keeper.certificate_hash import certificate_hash
from tests.support.certificates import DAY, named

RSA, ECDSA = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())


def signed(key, algorithm, **options):
    now, name = dt.datetime.now(dt.UTC), named("pg1")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + DAY)
    return builder.sign(key, algorithm, **options).public_bytes(serialization.Encoding.DER)


@pytest.mark.parametrize("kind", [hashes.SHA224, hashes.SHA256, hashes.SHA384, hashes.SHA512])
def test_hash_is_that_of_the_signature(kind):
    pss = padding.PSS(padding.MGF1(hashes.SHA256()), 32)
    for key, options in ((RSA, {}), (ECDSA, {}), (RSA, {"rsa_padding": pss})):
        certificate = signed(key, kind(), **options)
        assert certificate_hash(certificate) == hashlib.new(kind.name, certificate).digest()


def test_ed25519_signature_defines_no_hash():
    assert certificate_hash(signed(ed25519.Ed25519PrivateKey.generate(), None)) is None


def test_damaged_certificate_gives_a_hash_of_itself_or_none():
    draw, original = random.Random(1), signed(ECDSA, hashes.SHA256())
    for _ in range(2000):
        damaged = bytearray(original[: draw.choice([len(original), draw.randrange(1, 200)])])
        damaged[draw.randrange(len(damaged))] = draw.randrange(256)
        names = ("sha224", "sha256", "sha384", "sha512")
        allowed = [None, *(hashlib.new(name, damaged).digest() for name in names)]
        assert certificate_hash(bytes(damaged)) in allowed
