"""Long documents, hstores, vectors, multiranges and shapes give the answers of short ones, and yield."""

from __future__ import annotations

import json
import pickle
from collections.abc import Callable, Iterator
from decimal import Decimal
from itertools import pairwise
from typing import Any

import pytest

from shardforge import errors
from shardforge.encoding import keys
from shardforge.encoding.json_texts import lexemes_text
from shardforge.errors import QueryError
from shardforge.scheduler import sliced, yielding
from shardforge.sql.functions.contrib import hstore
from shardforge.sql.functions.json import binary_change as change
from shardforge.sql.functions.textsearch import headline
from shardforge.sql.functions.textsearch.parser import tokens
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.contrib.hstore import parse_hstore
from shardforge.sql.types.json.codecs import parse_json, parse_jsonb
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList, LongObject
from shardforge.sql.types.values import Array
from shardforge.storage.rows import valuecodec
from tests.golden.calls import Settings, context
from tests.yields import Counting

pytestmark = pytest.mark.interpreted

COUNT = 10_000
SETTINGS = context(Settings()).settings
NAMES = sorted((f"{'äk'[n % 2]}{n}" for n in range(COUNT)), key=lambda name: (len(name.encode()), name.encode()))
OBJECT = json.dumps({name: [name, None] for name in NAMES}, ensure_ascii=False)
LIST = json.dumps([{"a": None, "id": n} for n in range(COUNT)])
ONE = Jsonb(Decimal(1))


class Noting(Counting):
    """Also keeps what is freed later."""

    def __init__(self) -> None:
        super().__init__()
        self.trees: list[Any] = []

    def free_tree_later(self, tree: Any) -> None:
        self.trees.append(tree)


@pytest.fixture(autouse=True)
def pacer() -> Iterator[Noting]:
    made = Noting()
    yielding.use(made)
    yield made
    yielding.use(None)


def oid_of(name: str) -> int:
    found = types.type_named(name) or types.extension_type(name)
    assert found is not None
    return found.oid


def read(name: str, text: str) -> Any:
    return types.input_function(oid_of(name), SETTINGS)(text)


def plain(text: str) -> Jsonb:
    """A document of Python's own lists and dictionaries."""
    return Jsonb(json.loads(text, parse_int=Decimal))


TEXTS = {
    "jsonb object": OBJECT,
    "jsonb list": LIST,
    "hstore": ", ".join(f'"{name}"=>"v"' for name in NAMES),
    "tsvector": " ".join(f"'{name}':1A,2" for name in sorted(NAMES)),
    "int4multirange": "{" + ",".join(f"[{3 * n},{3 * n + 1})" for n in range(COUNT)) + "}",
    "path": "[" + ",".join(f"({n},0.5)" for n in range(COUNT)) + "]",
    "polygon": "(" + ",".join(f"({n},0.5)" for n in range(COUNT)) + ")",
}


@pytest.mark.parametrize("title", TEXTS)
def test_a_long_value_yields_on_each_way_and_comes_back(title: str, pacer: Noting) -> None:
    oid = oid_of(title.split()[0])
    stored = valuecodec.variable(oid)
    value: Any = TEXTS[title]
    for step in (
        types.input_function(oid, SETTINGS),
        types.send_function(oid, SETTINGS),
        types.receive_function(oid, SETTINGS),
        stored.encode,
        stored.decode,
        types.output_function(oid, SETTINGS),
    ):
        before = pacer.yields
        value = step(value)
        assert pacer.yields - before >= COUNT // 1_000
    assert value == TEXTS[title]


def test_stored_bytes_are_those_of_one_call() -> None:
    pairs, vector = read("hstore", TEXTS["hstore"] + ',"\n"=>NULL'), read("tsvector", TEXTS["tsvector"])
    assert valuecodec.variable(oids.HSTORE).encode(pairs) == json.dumps(list(pairs), ensure_ascii=False).encode()
    assert lexemes_text(vector) == json.dumps(list(vector), ensure_ascii=False)
    for oid, value, tree in (
        (oids.TSVECTOR, vector, list(vector)),
        (oids.JSONB, parse_jsonb(OBJECT), json.loads(OBJECT)),
    ):
        expected = json.dumps(tree, ensure_ascii=False, separators=(",", ":"))
        assert valuecodec.variable(oid).encode(value) == expected.encode()


@pytest.mark.parametrize("descending", [False, True])
def test_the_key_of_a_long_text_is_made_in_pieces(descending: bool, pacer: Noting) -> None:
    key_of = keys.key_encoder([(oids.TEXT, descending, False)])
    short = key_of(["ä\0"])
    assert key_of(["ä\0" * sliced.PIECE]) == short[:1] + short[1:-2] * sliced.PIECE + short[-2:]
    assert pacer.yields >= 4


CHANGES: dict[str, Callable[[Jsonb, str], Jsonb]] = {
    "set": lambda value, key: change.jsonb_set(value, Array((key,)), ONE, True),
    "set below": lambda value, key: change.jsonb_set(value, Array((key, "0")), ONE, True),
    "add": lambda value, _: change.jsonb_insert(value, Array(("-7",)), ONE, True),
    "delete": lambda value, key: change.delete_path(value, Array((key,))),
    "concatenate": lambda value, _: change.concat(value, value),
    "strip": lambda value, _: change.strip_nulls(value),
    "pickle": lambda value, _: pickle.loads(pickle.dumps(value)),
}


@pytest.mark.parametrize("name", CHANGES)
@pytest.mark.parametrize(("text", "key"), [(OBJECT, "k77"), (LIST, "77")], ids=["object", "list"])
def test_a_changed_document_is_long_too_and_equals_a_plain_one(name: str, text: str, key: str, pacer: Noting) -> None:
    value, expected = parse_jsonb(text), CHANGES[name](plain(text), key)
    before = pacer.yields
    found = CHANGES[name](value, key)
    assert pacer.yields - before >= COUNT // 1_000
    assert isinstance(found.value, LongList | LongObject)
    assert found.text() == expected.text()
    assert (found, hash(found)) == (expected, hash(expected))
    key_of = keys.key_encoder([(oids.JSONB, False, False)])
    assert key_of([found]) == key_of([expected])


def test_a_long_object_has_the_last_of_equal_keys_and_an_hstore_the_first() -> None:
    value = parse_jsonb('{"k1": 1, "ä2": 1, ' + OBJECT[1:-1] + ', "k1": 2}')
    found = [Jsonb.member_text(value, key) for key in ("k1", "ä2", "k2", "", "z" * 9)]
    assert found == ["2", '["ä2", null]', None, None, None]
    assert hstore.fetch(parse_hstore("k1=>first," + TEXTS["hstore"]), "k1") == "first"


def test_long_documents_are_ordered_with_short_ones() -> None:
    texts = ["[]", "null", "[1]", LIST, LIST.replace("9999", "10000"), "{}", OBJECT]
    values = list(map(parse_jsonb, texts))
    assert all(a < b and not b < a for a, b in pairwise(values))


def test_a_part_of_a_document_is_freed_later_when_it_goes_last(pacer: Noting) -> None:
    part = Jsonb.member(parse_jsonb('{"a": ' + LIST + "}"), "a")
    for tree in pacer.trees:
        tree.clear()
    pacer.trees.clear()
    del part
    assert [len(tree) for tree in pacer.trees] == [COUNT]


def test_what_was_read_before_an_error_is_freed_later(pacer: Noting) -> None:
    with pytest.raises(QueryError, match="invalid input syntax"):
        parse_jsonb(LIST[:-1])
    assert any(len(tree) >= COUNT - 1 for tree in pacer.trees)


def test_an_error_quotes_both_ends_of_a_huge_token(pacer: Noting) -> None:
    token = "1" * 3 * errors.TEXT_MAX + "x"
    with pytest.raises(QueryError) as error:
        parse_json(token)
    assert error.value.detail == QueryError("", detail=f'Token "{token}" is invalid.').detail
    assert pacer.yields >= 10


def test_a_word_or_tag_longer_than_a_window_is_one_token(pacer: Noting) -> None:
    word = "a" * 2 * sliced.SMALL
    texts = ["b", " ", word, " ", f'<img src="{word}">', "c"]
    assert [token.text for token in tokens("".join(texts))] == texts
    assert pacer.threads >= 2


@pytest.mark.parametrize(
    ("name", "text", "sqlstate"),
    [
        ("tsquery", "a" * 2**20 + "a" * 9, "54000"),
        ("jsonpath", "1" * 300_000, "22003"),
        ("xml", "<!--" + "a" * 11_000_000 + "-->", "2200N"),
        ("xml", "<a>" * 150_000 + "</a>" * 150_000, "2200N"),
    ],
    ids=["tsquery", "jsonpath", "xml comment", "xml depth"],
)
def test_a_text_beyond_the_limits_of_postgresql_is_refused(name: str, text: str, sqlstate: str) -> None:
    with pytest.raises(QueryError) as error:
        read(name, text)
    assert error.value.sqlstate == sqlstate


def test_the_options_of_a_headline_are_short() -> None:
    with pytest.raises(QueryError, match="options is too long"):
        headline.headline({}, "a", "a", " " * 2 * sliced.SMALL)
