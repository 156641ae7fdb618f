"""SCRAM-SHA-256: an independent client side meets the server's, right and wrong."""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scramp import ScramClient, ScramMechanism

from shardforge.errors import NetworkError
from shardforge.server.scram import ScramExchange
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import (
    Verifier,
    mock_verifier,
    parse_verifier,
    secret_of,
    usable_verifier,
)
from tests.refusals import fails_with

UNKNOWN = mock_verifier("ada", b"key")


def exchange(password: str | None, binding: bytes = b"") -> ScramExchange:
    return ScramExchange("ada", [] if password is None else [parse_verifier(secret_of(password))], UNKNOWN, binding)


def log_in(exchange: ScramExchange, password: str) -> None:
    client = ScramClient([ScramMechanism("SCRAM-SHA-256").name], "ada", password)
    client.set_server_first(exchange.first(client.get_client_first().encode()).decode())
    client.set_server_final(exchange.final(client.get_client_final().encode()).decode())


def test_the_right_password_and_the_server_s_own_proof() -> None:
    log_in(exchange("pencil é"), "pencil é")


@pytest.mark.parametrize("known", [True, False])
def test_a_wrong_password_and_an_unknown_role_look_alike(known: bool) -> None:
    with pytest.raises(NetworkError) as caught:
        log_in(exchange("right" if known else None), "wrong")
    assert caught.value.sqlstate == "28P01"
    assert caught.value.message == 'password authentication failed for user "ada"'


def test_a_name_that_nobody_has_keeps_its_salt() -> None:
    """A known one does: another salt at each attempt would tell them apart."""
    first, second = (mock_verifier(name, b"key").salt for name in ("ada", "bob"))
    assert first == mock_verifier("ada", b"key").salt != second
    assert first != mock_verifier("ada", b"other key").salt
    assert len(first) == len(parse_verifier(secret_of("x")).salt)  # type: ignore[union-attr]


def test_libpq_sends_no_user_name() -> None:
    answer = exchange("x").first(b"n,,n=,r=abc").decode()
    assert answer.startswith("r=abc")
    assert ",i=4096" in answer


@given(data=st.binary(max_size=60), step=st.booleans())
def test_other_bytes_are_refused(data: bytes, step: bool) -> None:
    begun = exchange("x")
    begun.first(b"n,,n=,r=abc")
    with fails_with("08P01", NetworkError):
        (begun.final if step else begun.first)(b"\xff" + data)


# ---- bound to the channel ------------------------------------------------------------------------------


def test_a_proof_for_another_certificate_is_refused() -> None:
    """Whoever stands between client and server shows another certificate than the server's own."""
    begun = exchange("x", b"the server's")
    begun.choose("SCRAM-SHA-256-PLUS")
    header = b"p=tls-server-end-point,,"
    nonce = begun.first(header + b"n=,r=abc").decode().split(",")[0][2:]
    other = b64encode(header + b"another one's").decode()
    with pytest.raises(NetworkError, match="channel binding check failed"):
        begun.final(f"c={other},r={nonce},p=AAAA".encode())


@pytest.mark.parametrize(
    ("binding", "mechanism", "flag", "sqlstate"),
    [
        (b"", "SCRAM-SHA-256-PLUS", "", "08P01"),
        (b"x", "SCRAM-SHA-256", "y", "28000"),
        (b"x", "SCRAM-SHA-256", "p=tls-server-end-point", "08P01"),
        (b"x", "SCRAM-SHA-256-PLUS", "n", "08P01"),
        (b"x", "SCRAM-SHA-256-PLUS", "p=tls-unique", "08P01"),
    ],
)
def test_an_offer_that_was_kept_from_the_client_is_noticed(
    binding: bytes, mechanism: str, flag: str, sqlstate: str
) -> None:
    begun = exchange("x", binding)

    def negotiate() -> None:
        begun.choose(mechanism)
        begun.first(f"{flag},,n=,r=abc".encode())

    with fails_with(sqlstate, NetworkError):
        negotiate()


# ---- what is kept --------------------------------------------------------------------------------------


def test_a_secret_is_kept_and_what_only_looks_like_one_is_a_password() -> None:
    kept = secret_of("x")
    assert secret_of(kept) == kept
    for text in ("SCRAM-SHA-256$nonsense", "SCRAM-SHA-256$4096:AAAA$AAAA:AAAA", kept[:-1]):
        made = secret_of(text)
        assert made != text
        log_in(ScramExchange("ada", [parse_verifier(made)], UNKNOWN), text)


@pytest.mark.parametrize("password", ["a\x07b", "\u0627a", "\u00ad", "x\ue000"])
def test_a_password_that_saslprep_refuses_counts_as_it_is(password: str) -> None:
    """As for libpq: the secret that PostgreSQL's own algorithm gives for the raw bytes."""
    made = parse_verifier(secret_of(password))
    assert made is not None
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), made.salt, made.iterations)
    key = hashlib.new("sha256", hmac.digest(salted, b"Client Key", "sha256")).digest()
    assert made.stored_key == key


def test_a_password_ends_with_its_role_s_date() -> None:
    second = 1_000_000
    role = Role(id=1, name="ada", verifier=secret_of("x"), valid_until="2000-01-01 00:00:10+00")
    epoch = 946_684_800 * second
    assert isinstance(usable_verifier(role, epoch + 10 * second), Verifier)
    assert usable_verifier(role, epoch + 11 * second) is None
    assert usable_verifier(Role(id=1, name="ada"), epoch) is None
    assert usable_verifier(None, epoch) is None
