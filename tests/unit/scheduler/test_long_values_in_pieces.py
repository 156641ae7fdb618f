"""Functions that work through a long value in pieces give the answer of one pass, and yield between the pieces."""

from __future__ import annotations

import base64
import hashlib
import json
import sys
import unicodedata
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.encoding import letters
from shardforge.encoding.letters import lower_keeping_dotted_i
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql.functions import bits
from shardforge.sql.functions.arrays import basic as arrays
from shardforge.sql.functions.contrib import fuzzystrmatch, hstore, intarray, metaphone, pgcrypto, pgp
from shardforge.sql.functions.json import build
from shardforge.sql.functions.numbers import number_format
from shardforge.sql.functions.strings import encoding, normalization, text, text_format
from shardforge.sql.functions.strings import like as pattern
from shardforge.sql.types import array, binary, money, numeric, oids, record
from shardforge.sql.types.bits import bits_to_bytes, parse_bits
from shardforge.sql.types.collation.orders import text_key
from shardforge.sql.types.contrib.hstore import format_hstore, hstore_of
from shardforge.sql.types.datetime.tokens import tokenize
from shardforge.sql.types.json.codecs import ordered_object
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.values import Array
from tests.golden.calls import Settings, context
from tests.yields import Counting

TIMES = 20_000
MIXED = "äΣ'\"\\ ,ßİx\n" * TIMES
"""Its period is a prime, so pieces end at many places of it."""
DATA = MIXED.encode()
LONG = "ab," * 400_000
"""More than is copied at once."""
BITS = "1101001" * TIMES
NUMBERS = tuple(n * 7919 % 30_011 for n in range(30_000))
INTEGERS = Array(NUMBERS)
PAIRS = [(str(n), "v") for n in NUMBERS]
IN_ARRAY = '"' + MIXED.replace("\\", "\\\\").replace('"', '\\"') + '"'
IN_RECORD = '("' + MIXED.replace("\\", "\\\\").replace('"', '""') + '",)'
CONTEXT = context(Settings())


def sql_format(template: str, *args: str) -> Any:
    return text_format.text_format((oids.TEXT,) * (1 + len(args)), oids.TEXT)(CONTEXT, template, *args)


def by_length(pairs: list[tuple[str, str]]) -> list[tuple[str, str]]:
    return sorted(pairs, key=lambda pair: (len(pair[0]), pair[0]))


CASES: dict[str, Callable[[], tuple[Any, Any]]] = {
    "upper": lambda: (letters.upper(MIXED), "ÄΣ'\"\\ ,ßİX\n" * TIMES),
    "lower": lambda: (lower_keeping_dotted_i("ÄΣ " * TIMES), "äσ " * TIMES),
    "initcap": lambda: (text.initcap(("ä" * 1000 + " ") * 30), ("Ä" + "ä" * 999 + " ") * 30),
    "octet_length": lambda: (text.octet_length(MIXED), len(DATA)),
    "overlay": lambda: (text.overlay(LONG, "X", 5, 2), LONG[:4] + "X" + LONG[6:]),
    "like": lambda: ([pattern.textlike(LONG * 2 + "xy", like) for like in ("%xy%", "a%xy%y")], [True, False]),
    "split_part": lambda: ([text.split_part(LONG + "x,y", ",", n) for n in (400_001, -1, -400_003)], ["x", "y", ""]),
    "trim": lambda: (text.btrim(LONG + "x,y" + LONG, ",ab"), "x,y"),
    "trim of bytes": lambda: (text.rtrim(DATA, DATA[:20]), b""),
    "lpad": lambda: (text.lpad("x", 1_200_002, "ab,"), LONG + "ax"),
    "rpad": lambda: (text.rpad("x", 1_200_000, "ab,"), "x" + LONG[:-1]),
    "replace": lambda: (text.replace("ab" * 1000, "ba", "x" * 3000), "a" + "x" * 3000 * 999 + "b"),
    "concatenation": lambda: (text.concatenate(LONG, "ä"), LONG + "ä"),
    "soundex": lambda: (fuzzystrmatch.soundex("1" * 3 * TIMES + "Robert"), "R163"),
    "dmetaphone": lambda: (metaphone.dmetaphone("1" * TIMES + "Robert"), "RPRT"),
    "quote_literal": lambda: (
        text_format.quote_literal(MIXED),
        "E'" + MIXED.replace("'", "''").replace("\\", "\\\\") + "'",
    ),
    "quote_ident": lambda: (text_format.quote_ident(MIXED), '"' + MIXED.replace('"', '""') + '"'),
    "a plain identifier": lambda: (text_format.quote_ident("a" + BITS), "a" + BITS),
    "format": lambda: (sql_format("%%a" * 3000 + "%s|%-3s|", MIXED, "x"), "%a" * 3000 + MIXED + "|x  |"),
    "to_char": lambda: (number_format.int4_to_char(7, "FM" + "0" * 500), "0" * 499 + "7"),
    "a date after blanks": lambda: (tokenize(" " * 1000 + "2020-01-01"), tokenize("2020-01-01")),
    "base64": lambda: (encoding.encode_base64(DATA), base64.encodebytes(DATA).decode()[:-1]),
    "from base64": lambda: (encoding.decode_base64(base64.encodebytes(DATA + b"x").decode()), DATA + b"x"),
    "hex": lambda: (binary.format_hex(DATA), "\\x" + DATA.hex()),
    "from hex": lambda: (binary.decode_hex(" " + DATA.hex()), DATA),
    "escape": lambda: (binary.decode_escaped(binary.encode_escaped(DATA[:70_000])), DATA[:70_000]),
    "bit_count": lambda: (encoding.bit_count(DATA), int.from_bytes(DATA).bit_count()),
    "xor of bits": lambda: (bits.bit_xor(BITS, "1" * len(BITS)), "0010110" * TIMES),
    "bits from hex": lambda: (parse_bits("x" + "0a1" * TIMES), "000010100001" * TIMES),
    "bits to bytes": lambda: (bits_to_bytes(BITS + "1"), int(BITS + "10000000", 2).to_bytes(len(BITS) // 8 + 1)),
    "ciphers": lambda: (pgcrypto.decrypt(pgcrypto.encrypt(DATA, b"k", "aes"), b"k", "aes"), DATA),
    "pgp": lambda: (pgp.decrypt_with_password(pgp.encrypt_for_password(DATA, "k"), "k"), DATA),
    "armor": lambda: (pgp.dearmor(pgp.armor(DATA[:30_000])), DATA[:30_000]),
    "array output": lambda: (array.format_array(Array((MIXED, BITS)), str), "{" + IN_ARRAY + "," + BITS + "}"),
    "array input": lambda: (array.parse_array("{" + IN_ARRAY + ", " + BITS + " }", str), Array((MIXED, BITS))),
    "record output": lambda: (record.format_record((MIXED, None), (str, str)), IN_RECORD),
    "record input": lambda: (record.parse_record(IN_RECORD), [MIXED, None]),
    "array_fill": lambda: (arrays.array_fill(1, Array((30_000,))), Array((1,) * 30_000)),
    "array_cat": lambda: (arrays.array_cat(INTEGERS, INTEGERS), Array(NUMBERS * 2)),
    "a slice": lambda: (arrays.slice_array(INTEGERS, [(2, 29_999)]), Array(NUMBERS[1:-1])),
    "an element far ahead": lambda: (
        arrays.assign_element(INTEGERS, [-2], 5),
        Array((5, None, None, *NUMBERS), None, (-2,)),
    ),
    "a NULL at the end": lambda: (None in Array((*NUMBERS, None)).elements, True),
    "sort": lambda: (intarray.sort(INTEGERS, "desc"), Array(tuple(sorted(NUMBERS, reverse=True)))),
    "array as json": lambda: (
        build.json_writer(1007)(CONTEXT.settings, Array(NUMBERS[:600], (300, 2))),
        json.dumps([NUMBERS[n : n + 2] for n in range(0, 600, 2)], separators=(",", ":")),
    ),
    "text as json": lambda: (format_tree({MIXED: MIXED}), json.dumps({MIXED: MIXED}, ensure_ascii=False)),
    "keys of jsonb": lambda: (list(ordered_object([*PAIRS]).items()), by_length(PAIRS)),
    "keys of hstore": lambda: (list(hstore_of(PAIRS)), by_length(PAIRS)),
    "hstore output": lambda: (format_hstore((("k", MIXED),)), '"k"=>' + IN_ARRAY),
    "hstore minus hstore": lambda: (hstore.without_pairs(tuple(PAIRS), tuple(PAIRS[1:])), (PAIRS[0],)),
}


@pytest.mark.parametrize("name", CASES)
def test_the_answer_is_that_of_one_pass(name: str, pacer: Counting) -> None:
    found, expected = CASES[name]()
    same = found == expected  # a report of the difference would take minutes
    assert same
    assert pacer.yields >= 2


@pytest.mark.parametrize("form", ["NFC", "NFD", "NFKC", "NFKD"])
def test_normalization_in_pieces(form: Any, pacer: Counting, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(normalization, "NORMALIZED_AT_ONCE", 3)
    mixed = "a\u0301\u0323ä\u1100\u1161\u11a8\u09c7\u09beｶﾞﬁe" + "\u0301\u0323\u0344" * 4
    for shift in range(4):
        given = "x" * shift + mixed * 2
        expected = unicodedata.normalize(form, given)
        assert normalization.normalize(given, form) == expected
        assert normalization.is_normalized(expected, form)
        assert not normalization.is_normalized(expected + given, form)
    assert pacer.yields >= 40


def test_no_piece_begins_with_a_character_that_joins_the_previous() -> None:
    for char in filter(unicodedata.decomposition, map(chr, range(sys.maxunicode // 8))):
        if unicodedata.is_normalized("NFC", char):
            assert all(map(normalization._joins_the_previous, unicodedata.normalize("NFD", char)[1:])), char


@pytest.mark.interpreted
def test_escapes_of_bytea_across_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliced, "SMALL", 7)
    for shift in range(8):
        assert binary.decode_escaped("x" * shift + r"\\\\\\\001\\001\002" * 3) == b"x" * shift + b"\\\\\\\1\\001\2" * 3


@pytest.mark.interpreted
def test_base64_as_postgresql_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    assert encoding.encode_base64(b"a" * 57) == "YWFh" * 19 + "\n"
    monkeypatch.setattr(sliced, "STRETCH", 3)
    assert encoding.decode_base64("YQ= =YWJj") == b"aa"


def test_libraries_that_let_the_interpreter_go_run_on_a_thread(
    pacer: Counting, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert pgcrypto.digest(LONG.encode(), "sha256") == hashlib.sha256(LONG.encode()).digest()
    assert pacer.threads == 1
    key = text_key("en")
    texts = ["äb" * 20, "\ufdfa" * 20]  # the second one's key is longer than the first guess
    expected = list(map(key, texts))
    monkeypatch.setattr(sliced, "SMALL", 10)
    assert list(map(key, texts)) == expected
    assert pacer.threads == 4


@pytest.mark.parametrize(
    ("call", "sqlstate"),
    [
        (lambda: sql_format("%2000000000s", "a"), "54000"),
        (lambda: sql_format("%3000000000s", "a"), "22003"),
        (lambda: text.replace("a" * 60_000, "a", "b" * 50_000), "54000"),
        (lambda: money.parse_money("1" * 5000), "22003"),
        # A pattern that tries every way to divide these would not end.
        (lambda: money.parse_money(" " * 5000 + "x"), "22P02"),
        (lambda: numeric.parse_numeric("1" * 500_000 + "x"), "22P02"),
    ],
)
def test_what_postgresql_refuses(call: Callable[[], Any], sqlstate: str) -> None:
    with pytest.raises(QueryError) as error:
        call()
    assert error.value.sqlstate == sqlstate
