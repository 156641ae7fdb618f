"""OpenPGP messages checked against Sequoia. Those that PostgreSQL knows are in golden/routines/extensions/pgp.sql."""

from __future__ import annotations

import random

import pysequoia
import pytest
from pysequoia import CipherSuite, Profile, Tsk

from shardforge.errors import QueryError
from shardforge.sql.functions.contrib import pgp

DATA = random.Random(1).randbytes(70_000)
KINDS = [
    *(("RFC4880", suite) for suite in ("Cv25519", "Cv448", "P256", "P521", "RSA2k")),
    *(("RFC9580", suite) for suite in ("Cv25519", "Cv448", "P384", "MLDSA65_Ed25519", "MLDSA87_Ed448")),
]


@pytest.mark.parametrize(("profile", "suite"), KINDS)
def test_sequoia_and_we_read_each_other(profile: str, suite: str) -> None:
    secret = Tsk.generate("somebody", profile=getattr(Profile, profile), cipher_suite=getattr(CipherSuite, suite))
    public = secret.extract_certificate()
    assert pgp.decrypt_with_key(pysequoia.encrypt(DATA, recipients=[public], armor=False), bytes(secret)) == DATA
    ours = pgp.encrypt_for_key(DATA, bytes(public), "cipher-algo=aes256, compress-algo=2")
    if suite != "MLDSA87_Ed448":  # Sequoia 0.1.35 does not open session keys of version 3 for ML-KEM-1024
        assert pysequoia.decrypt(ours, decryptor=secret.decryptor()).bytes == DATA
    assert pgp.decrypt_with_key(ours, bytes(secret)) == DATA


@pytest.mark.parametrize("cipher", ["bf", "cast5"])
def test_old_ciphers_hide_and_give_back_the_data(cipher: str) -> None:
    message = pgp.encrypt_for_password(DATA, "pw", f"cipher-algo={cipher}")
    assert DATA[:16] not in message
    assert pgp.decrypt_with_password(message, "pw") == DATA


def test_signed_and_armored_messages_for_several_passwords_are_read() -> None:
    signer = Tsk.generate("somebody").signer()
    message = pysequoia.encrypt(b"hello", passwords=["one", "two"], signer=signer)
    assert pgp.decrypt_with_password(message, "two") == b"hello"


def test_a_text_that_is_marked_as_binary_is_read_by_a_key() -> None:
    secret = Tsk.generate("somebody")
    message = pysequoia.encrypt("häuser".encode(), recipients=[secret.extract_certificate()], armor=False)
    assert pgp.decrypt_text_with_key(message, str(secret).encode()) == "häuser"


def test_no_damage_of_a_message_or_a_key_gives_other_data_or_an_internal_error() -> None:
    chance, secret = random.Random(2), Tsk.generate("somebody")
    message, key = pgp.encrypt_for_key("hello", bytes(secret), "compress-algo=1"), bytes(secret)
    refused = 0
    for turn in range(600):
        damaged = bytearray((message, key)[turn % 2])
        damaged[chance.randrange(len(damaged))] ^= 1 << chance.randrange(8)
        pair = (message, bytes(damaged)) if turn % 2 else (bytes(damaged), key)
        try:
            assert pgp.decrypt_with_key(*pair) == b"hello"
        except QueryError as error:
            refused += error.sqlstate in ("39000", "0A000")
    assert refused > 300
