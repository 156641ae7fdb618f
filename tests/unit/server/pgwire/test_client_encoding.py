"""Clients that speak another character set than UTF-8, and the character sets themselves."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.sql.types.encodings import NAMES, Decoder, convertible, decode, encode, encoding_named
from tests.asynchronous import given_by
from tests.wire import SYNC, Wire, describe, execute, message, parse, query, with_node


def latin1(*messages: bytes) -> bytes:
    """Messages whose texts are in Latin-1, where a letter is one byte."""
    found = []
    for utf8 in messages:
        body = utf8[5:].decode().encode("latin-1")
        found.append(message(utf8[:1], body))
    return b"".join(found)


@given_by(with_node)
async def test_statements_rows_names_and_errors_are_in_the_client_s_character_set(node: Node) -> None:
    async with await Wire.connect(node) as client:
        client.writer.write(query("SET client_encoding = 'ISO-8859-1'") + latin1(query("SELECT 'é' AS ü, length('é')")))
        assert await client.until(b"Z") == ["C SET", "S", "Z I"]
        kind, body = await client.read()
        assert (kind, body[2:4]) == (b"T", b"\xfc\0")
        kind, body = await client.read()
        assert (kind, body[2:7]) == (b"D", b"\0\0\0\1\xe9")
        await client.until(b"Z")
        client.writer.write(latin1(query('SELECT "é"')))
        _, body = await client.read()
        assert b'column "\xe9" does not exist' in body
        await client.until(b"Z")
        client.writer.write(query("SELECT chr(8364)") + query("SELECT 1"))
        assert (await client.until(b"Z"))[-2].startswith("ERROR 22P05 character with byte sequence 0xe2 0x82 0xac")
        assert await client.until(b"Z") == ["T", "D 1", "C SELECT 1", "Z I"]


@given_by(with_node)
async def test_names_and_parameters_of_prepared_statements_are_too(node: Node) -> None:
    async with await Wire.connect(node, client_encoding="latin1") as client:
        assert (b"S", b"client_encoding\0LATIN1\0") in client.greeting
        client.writer.write(
            latin1(parse("SELECT $1 || 'é', length($1)", "é", [25]))
            + message(b"B", b"\0\xe9\0" + b"\0\0" + b"\0\1\0\0\0\1\xe0" + b"\0\0")
            + latin1(describe("S", "é"))
            + execute()
            + SYNC
        )
        found = [await client.read() for _ in range(6)]
        assert [kind for kind, _ in found] == [b"1", b"2", b"t", b"T", b"D", b"C"]
        assert found[4][1][2:8] == b"\0\0\0\2\xe0\xe9"


@pytest.mark.parametrize(
    ("encoding", "data", "text"),
    [
        ("LATIN1", b"\xe9\x80", "é\x80"),
        ("LATIN9", b"\xa4", "€"),
        ("WIN1252", b"\x80", "€"),
        ("KOI8R", b"\xd6", "ж"),
        ("SJIS", b"\x83\x5c", "ソ"),
        ("EUC_JP", b"\xa1\xc1", "～"),
        ("SHIFT_JIS_2004", b"\\~", "\\~"),
        ("GB18030", b"\x81\x30\x81\x30", "\x80"),
        ("SQL_ASCII", "é".encode(), "é"),
    ],
)
def test_characters_are_those_that_postgresql_has(encoding: str, data: bytes, text: str) -> None:
    assert decode(data, encoding) == text
    assert encode(text, encoding) == data


@pytest.mark.parametrize("encoding", [name for name in NAMES if convertible(name)])
def test_a_stream_in_pieces_is_read_up_to_what_is_no_text(encoding: str) -> None:
    letters = "".join(c for c in "aéñЖб日本\\|" if c == c.encode("utf-8").decode() and _has(encoding, c))
    data = encode(letters * 3, encoding)
    decoder = Decoder(encoding)
    assert (
        "".join(decoder.feed(data[i : i + 1]) for i in range(len(data))) + decoder.feed(b"", final=True) == letters * 3
    )
    assert decoder.feed(data + b"\0" + data) == letters * 3
    assert decoder.failure is not None
    assert decoder.failure.sqlstate == "22021"


def _has(encoding: str, character: str) -> bool:
    try:
        return bool(encode(character, encoding))
    except QueryError:
        return False


def test_names_are_spelt_as_postgresql_allows() -> None:
    for spelt, name in (("utf-8", "UTF8"), ("Unicode", "UTF8"), ("'latin1'", "LATIN1"), ("windows-1251", "WIN1251")):
        assert encoding_named(spelt) == name
    assert encoding_named("ebcdic") is None
