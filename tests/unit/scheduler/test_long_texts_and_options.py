"""Long texts as options, names, patterns and messages: the answer is that of one pass, and others have their turns."""

from __future__ import annotations

import hmac
import random
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from shardforge.errors import TEXT_MAX, QueryError
from shardforge.scheduler import sliced
from shardforge.sql.bind.expressions.regtypes import split_name
from shardforge.sql.functions import misc
from shardforge.sql.functions.contrib import citext, pg_trgm, pgcrypto, pgp, uuid_ossp
from shardforge.sql.functions.datetime import extract
from shardforge.sql.functions.regex import functions as regexp
from shardforge.sql.functions.strings import encoding, like, normalization, text, text_format
from shardforge.sql.session.info import privilege_functions
from shardforge.sql.types import oids, positions, record, tid
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.contrib import cube, ltree
from shardforge.sql.types.integers import parse_numeric_oid
from shardforge.sql.types.registry import input_function, send_function
from tests.yields import Counting

TIMES = 20_000
BLANKS = " " * 200_000
WORD = "ä" * 200_000
HUGE = "ä" * (TEXT_MAX + 10)
DATA = random.Random(1).randbytes(100_000)
SNAPSHOT = f"1:{TIMES}:" + ",".join(map(str, range(1, TIMES)))

CASES: dict[str, Callable[[], tuple[Any, Any]]] = {
    "a long replacement": lambda: (text.replace("a,b,", ",", HUGE), f"a{HUGE}b{HUGE}"),
    "many characters to trim": lambda: (text.btrim("äxä", WORD), "x"),
    "unistr": lambda: (text.unistr(HUGE + r"\0041\0042"), HUGE + "AB"),
    "binary form of text": lambda: (send_function(oids.TEXT, STORED_TEXT)(HUGE), HUGE.encode()),
    "LIKE": lambda: (like.textlike(f"x{WORD}y", f"%{WORD}%"), True),
    "LIKE of bytes": lambda: (like.bytealike(HUGE.encode(), b"%\xa4"), True),
    "flags": lambda: (regexp.regexp_like("A", "a", "ci" * TIMES), True),
    "regexp_replace": lambda: (regexp.textregexreplace(HUGE + "b", "(b)", r"\1\&\\\x"), HUGE + r"bb\\x"),
    "regexp_instr": lambda: (regexp.regexp_instr(HUGE + "b", "b", 100_000), len(HUGE) + 1),
    "replace of citext": lambda: (citext.replace("aÄb" * TIMES, "äB", "-"), "a-" * TIMES),
    "split_part of citext": lambda: (citext.split_part("Ax" * TIMES + "B", "X", TIMES + 1), "B"),
    "trigrams": lambda: (pg_trgm.strict_word_similarity("ab", "x" * TIMES + " ab"), 1.0),
    "parse_ident": lambda: (text_format.parse_ident(f'{BLANKS}{WORD}."a""b"', True).elements, (WORD, 'a"b')),
    "a qualified name": lambda: (split_name(f'{BLANKS}A.{BLANKS}"B"{BLANKS}'), ["a", "B"]),
    "an oid": lambda: (parse_numeric_oid("0" * 300_000 + "7"), 7),
    "regclass": lambda: (input_function(oids.REGCLASS, STORED_TEXT)(BLANKS + "7"), 7),
    "oidvector": lambda: (list(input_function(oids.OIDVECTOR, STORED_TEXT)("1 " * TIMES)), [1] * TIMES),
    "privileges": lambda: (privilege_functions._wanted("table", "select," * TIMES + "select"), {("r", False)}),
    "tid": lambda: (tid.parse_tid(f"({BLANKS}0,{BLANKS}7)").number, 7),
    "cube": lambda: (cube.parse_cube(BLANKS + "1"), ((1.0,),)),
    "ltree": lambda: (ltree.parse_path(WORD + ".a"), WORD + ".a"),
    "record": lambda: (record.parse_record(f"{BLANKS}(a){BLANKS}"), ["a"]),
    "snapshot": lambda: (positions._receive_snapshot(positions._send_snapshot(SNAPSHOT + ",")), SNAPSHOT),
    "pg_size_bytes": lambda: (misc.pg_size_bytes(f"1{BLANKS}kB"), 1024),
    "uuid": lambda: (
        uuid_ossp._of_name(5, pgcrypto._hash("sha1"), uuid.NAMESPACE_DNS.bytes, HUGE),
        uuid.uuid5(uuid.NAMESPACE_DNS, HUGE).bytes,
    ),
    "a long key": lambda: (pgcrypto.hmac_of(b"a", HUGE, "sha256"), hmac.digest(HUGE.encode(), b"a", "sha256")),
    "dearmor": lambda: (pgp.dearmor(pgp.armor(DATA).replace("\n", "\r\n")), DATA),
}


@pytest.mark.parametrize("name", CASES)
def test_a_long_text_is_read_in_pieces(name: str, pacer: Counting) -> None:
    found, expected = CASES[name]()
    is_equal = found == expected  # pytest would take minutes to show a difference
    assert is_equal
    assert pacer.yields >= 2 or pacer.threads


class Whole(str):
    """A text that fails the test if it is converted in one call."""

    __slots__ = ()
    lower = upper = strip = None  # type: ignore[assignment]


@pytest.mark.parametrize(
    "call",
    [
        lambda word: extract.extract_date(word, 0),
        lambda word: normalization.normalize("a", word),
        lambda word: pgcrypto.digest("a", word),
        lambda word: pgcrypto.encrypt(b"a", b"a", word),
        lambda word: encoding.convert_to("a", word),
        lambda word: privilege_functions._wanted("table", word),
        pgcrypto.gen_salt,
    ],
)
def test_a_long_option_is_refused_like_a_short_one(call: Callable[[str], Any]) -> None:
    with pytest.raises(QueryError) as error:
        call(Whole(HUGE))
    assert error.value.sqlstate == "22023"


def test_only_the_beginning_of_a_unit_counts() -> None:
    assert extract.extract_date("MILLENNIUM" + HUGE, 0) == 2


def test_a_long_part_is_replaced_at_each_place(monkeypatch: pytest.MonkeyPatch, pacer: Counting) -> None:
    monkeypatch.setattr(sliced, "SMALL", 2)
    draw = random.Random(1)
    for _ in range(3000):
        whole, sought = ("".join(draw.choices("aaab", k=draw.randint(1, most))) for most in (40, 9))
        assert sliced.replaced(whole, sought, "-") == whole.replace(sought, "-"), (whole, sought)
    assert pacer.yields
