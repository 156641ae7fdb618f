"""Long texts of numbers and of JSON are read in pieces, and mean what they mean when they are read at once."""

from __future__ import annotations

import json
import random
from decimal import Decimal

import pytest

from shardforge import errors
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql.types import long_numbers
from shardforge.sql.types.boolean import parse_bool
from shardforge.sql.types.floats import parse_float8
from shardforge.sql.types.integers import parse_int4
from shardforge.sql.types.json import windows
from shardforge.sql.types.json.codecs import parse_json, parse_tree
from shardforge.sql.types.json.outline import outline
from shardforge.sql.types.numeric import parse_numeric

MANY = 1_000_000
HALFWAY = "1.00000000000000011102230246251565404236316680908203125"
"""Between 1 and the next float."""


def outcome(parse, text):
    try:
        return parse(text)
    except QueryError as error:
        return error.sqlstate


@pytest.mark.parametrize(
    ("parse", "parts", "expected"),
    [
        (parse_int4, ("-", "0", "12"), -12),
        (parse_int4, ("", " ", "7 "), 7),
        (parse_int4, ("", "0", ""), 0),
        (parse_int4, ("", "1", ""), "22003"),
        (parse_int4, ("", "0", "1."), "22P02"),
        (parse_bool, ("yes", " ", ""), True),
        (parse_bool, ("false", "e", ""), "22P02"),
        (parse_numeric, ("", "0", "1.50"), Decimal("1.50")),
        (parse_numeric, ("1e", "0", "2"), Decimal(100)),
        (parse_numeric, ("", "1", ""), "22003"),
        (parse_numeric, ("0.", "1", ""), "22003"),
        (parse_float8, ("0.", "1", ""), 1 / 9),
        (parse_float8, ("1", "0", f"e-{MANY}"), 1.0),
        (parse_float8, (HALFWAY, "0", ""), 1.0),
        (parse_float8, (HALFWAY, "0", "1"), 1.0000000000000002),
        (parse_float8, ("0.", "0", "1"), "22003"),
        (parse_float8, ("1e", "9", ""), "22003"),
        (parse_tree, ("[", "1", "]"), "22003"),
        (parse_tree, ("[0.", "1", "]"), "22003"),
        (parse_tree, ('"', "a\\n", '"'), "a\n" * MANY),
        (parse_tree, ("[", '"",', '""]'), [""] * (MANY + 1)),
        (parse_tree, ("", " ", "null"), None),
    ],
    ids=lambda value: getattr(value, "__name__", None) or ("".join(value) if isinstance(value, tuple) else ""),
)
def test_others_have_turns_while_it_is_read(parse, parts, expected, pacer):
    first, repeated, last = parts
    assert repr(outcome(parse, first + repeated * MANY + last)) == repr(expected)
    assert pacer.yields >= 10 or expected == "22P02"


@pytest.mark.interpreted
def test_a_shortened_number_is_the_same_number(monkeypatch):
    monkeypatch.setattr(long_numbers, "DIGITS_MAX", 6)
    monkeypatch.setattr(sliced, "SMALL", 3)
    draw = random.Random(1)
    for _ in range(20_000):
        text = "".join(draw.choices("00000000125.e-+ ", k=draw.randrange(7, 11)))
        short = long_numbers.shortened(text)
        try:
            exact = Decimal(text.strip())
        except ArithmeticError:
            assert outcome(parse_float8, short) == "22P02", text
        else:
            if len(exact.as_tuple().digits) < 6:
                assert Decimal(short).as_tuple() == exact.as_tuple(), text


def document(draw, depth=0):
    kind = draw.randrange(6 if depth < 4 else 4)
    if kind < 2:
        return draw.choice([None, True, False, 0, -12, 1.5e-30, 123456789012345678901234567890])
    if kind < 4:
        return "".join(draw.choices('ab"\\\nä😀 ,]u', k=draw.randrange(30)))
    members = [document(draw, depth + 1) for _ in range(draw.randrange(7))]
    return members if kind == 4 else {f"name {n}" * n: member for n, member in enumerate(members)}


@pytest.mark.parametrize("window", [16, 70])
def test_windows_read_and_refuse_what_one_call_does(window, monkeypatch):
    monkeypatch.setattr(windows, "AT_ONCE", 0)
    monkeypatch.setattr(windows, "WINDOW", window)
    monkeypatch.setattr(windows, "_UNTRIED", 3)
    decoder, draw = json.JSONDecoder(), random.Random(2)
    for _ in range(3_000):
        text = json.dumps(document(draw), indent=draw.choice([None, 1]), ensure_ascii=draw.random() < 0.5)
        if draw.random() < 0.5:
            at = draw.randrange(len(text))
            text = text[:at] + draw.choice(["", *'",:]}\\0.e ']) + text[at + draw.randrange(2) :]
        try:
            expected = json.loads(text)
        except ValueError:
            with pytest.raises(ValueError):
                windows.decoded(decoder, text)
        else:
            assert windows.decoded(decoder, text) == expected, text


def test_a_long_string_of_json_is_passed_over_in_pieces(pacer):
    text = '["' + "a" * MANY + '", 1]'
    assert parse_json(text) is text
    before = pacer.yields
    assert [(item.start, item.end) for item in outline(text).items] == [(1, MANY + 3), (MANY + 5, MANY + 6)]
    assert min(before, pacer.yields - before) >= 10


def test_an_error_that_quotes_a_huge_value_keeps_its_beginning_and_end():
    with pytest.raises(QueryError, match=r'value "1+\.\.\.1+" is out of range for type integer$') as error:
        parse_int4("1" * 3 * MANY)
    assert len(error.value.message) <= errors.TEXT_MAX + 3
