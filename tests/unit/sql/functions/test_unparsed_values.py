"""Tsvectors and json that are searched in their text answer as parsed ones do."""

from __future__ import annotations

import json
import pickle
from random import Random

import pytest

from shardforge.errors import StorageError
from shardforge.sql.functions.json import access, jsonpath
from shardforge.sql.functions.textsearch.joined import concat, length, weighted
from shardforge.sql.types import oids
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.jsonpath import parse_path
from shardforge.sql.types.json.outline import member
from shardforge.sql.types.textsearch import POSITION_MAX, TsVector, vector_of
from shardforge.sql.types.values import Array
from shardforge.storage.rows import valuecodec
from shardforge.storage.rows.lexemes import entries_of

encode, decode = valuecodec.variable(oids.TSVECTOR)


def word(random: Random) -> str:
    return "".join(random.choices(["a", "b", "ä", "😀", '"', "\\", "[", "]]", ",", ",[", "\n"], k=random.randrange(4)))


def vector(random: Random) -> TsVector:
    places = range(4 * (random.choice((3, 1000, POSITION_MAX)) + 1))
    counts = random.choices((0, 1, 3, 200), (5, 9, 5, 1), k=random.randrange(12))
    return vector_of((word(random), random.choices(places, k=count)) for count in counts)


def by_definition(left: TsVector, right: TsVector) -> TsVector:
    shift = max((place >> 2 for _, places in left for place in places), default=0)
    moved = [(name, [min((p >> 2) + shift, POSITION_MAX) << 2 | p & 3 for p in places]) for name, places in right]
    return vector_of([*left, *moved])


def test_stored_joined_and_weighted_vectors_are_their_entries() -> None:
    for seed in range(200):
        random = Random(seed)
        a, b, c = vector(random), vector(random), vector(random)
        x, y, z = (decode(encode(one)) for one in (a, b, c))
        both = by_definition(a, b)
        heavy = vector_of((name, [place & ~3 | seed % 4 for place in places]) for name, places in both)
        for found, expected in (
            (x, a),
            (concat(a, y), both),
            (concat(z, concat(x, y)), by_definition(c, both)),
            (weighted(concat(weighted(x, 3), y), seed % 4), heavy),
        ):
            assert length(found) == len(expected), seed
            for asked in (word(random), word(random), *(name for name, _ in expected)):
                assert entries_of(found, asked, False) == tuple(e for e in expected if e[0] == asked), seed
                assert entries_of(found, asked, True) == tuple(e for e in expected if e[0].startswith(asked)), seed
            assert (bool(found), hash(found), encode(found)) == (bool(expected), hash(expected), encode(expected)), seed
            assert (found < y, b <= found, found != x) == (expected < b, b <= expected, expected != a), seed
            assert expected == found == pickle.loads(pickle.dumps(found)), seed


def test_a_loop_may_join_many_stored_vectors() -> None:
    joined = one = decode(b'[["a",[]]]')
    for _ in range(3000):
        joined = concat(joined, one)
    assert joined == one


def test_a_loop_may_weight_a_stored_vector_again_and_again() -> None:
    found = decode(b'[["a",[4]]]')
    for n in range(3000):
        found = weighted(found, n % 4)
    assert found == (("a", (7,)),)


def test_a_lexeme_counts_once_whether_or_not_its_vector_has_escapes() -> None:
    plain, escaped = (decode(encode(vector_of((name, ()) for name in names))) for names in ("aä", 'ä"'))
    assert length(concat(plain, escaped)) == 3


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("$.a.b.c", "[1, 2]"),
        ("strict $.a.b.c", "[]"),
        ("$.a.x", "[]"),
        ("$.a.n", "[null]"),
        ("$.a.b ? (@.c == $.d)", '[{"c": 2}]'),
        ("$.a.b[last].c + $.d", "[4]"),
        ("$.a.keyvalue().id", "[24, 24]"),
    ],
)
def test_a_jsonpath_selects_the_same_from_text_and_tree(path: str, expected: str) -> None:
    stored = b'{"a":{"b":[{"c":1},{"c":2}],"n":null},"d":2}'
    for document in (Jsonb(None, stored), Jsonb(valuecodec.json_tree(stored))):
        assert jsonpath.path_query_array(None, document, parse_path(path), Jsonb({}), True).text() == expected


def test_a_damaged_vector_is_reported() -> None:
    with pytest.raises(StorageError, match="row cannot be read"):
        entries_of(decode(b'[["a",[4'), "a", False)


def test_a_member_of_json_is_that_of_a_path() -> None:
    random = Random(1)
    values = ["null", '"null"', "true", "-0", "1.50", "1E+9999", "9" * 400, '[ 1 , {"a" : 2} ]', "{ }", '"\\/"']

    def string() -> str:
        return json.dumps(word(random), ensure_ascii=random.random() < 0.2)

    for _ in range(300):
        members = [f"{string()} :\t{random.choice((string(), random.choice(values)))}\r\n" for _ in range(4)]
        text = "{ " + ",".join(members) + "} "
        for key in (*json.loads(text), "missing"):
            assert member(text, key) == access.extract_path(text, Array([key])), text
            assert access.object_field_text(text, key) == access.extract_path_text(text, Array([key])), text
