"""Whatever reads or changes a long value lets other sessions have their turns meanwhile."""

from __future__ import annotations

import random
from contextlib import nullcontext, suppress
from typing import Any

import pytest

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.server import formats
from shardforge.sql.functions.contrib import ltree, pg_trgm
from shardforge.sql.functions.registry import implementation
from shardforge.sql.functions.strings import like
from shardforge.sql.pgdata import newer_procs_named, procs_named
from shardforge.sql.session.settings.values import Settings as SessionSettings
from shardforge.sql.types import ranges, textsearch, tokens
from shardforge.sql.types import registry as types
from shardforge.sql.types.contrib import hstore
from shardforge.sql.types.json import jsonpath
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.values import Array
from tests.golden.calls import Settings, context
from tests.yields import Counting

PARTS = 20_000
EACH = PARTS // 1_000
"""So many yields at least: one for each thousand parts."""


TEXTS = {
    "_int4": "{" + ",".join(["1"] * PARTS) + "}",
    "bytea": r"\001" * PARTS,
    "cube": "(" + ",".join(["1"] * PARTS) + ")",
    "hstore": ",".join(f'"k{n}"=>"v"' for n in range(PARTS)),
    "int4multirange": "{" + ",".join(f"[{3 * n},{3 * n + 1})" for n in range(PARTS)) + "}",
    "json": "[" + ",".join(["1"] * 3 * PARTS) + "]",
    "jsonb": "[" + ",".join(["{}"] * 3 * PARTS) + "]",
    "jsonpath": "$" + ".a" * PARTS,
    "oidvector": "1 " * PARTS,
    "path": "[" + ",".join(["(1,2)"] * PARTS) + "]",
    "tsquery": " & ".join(["word"] * PARTS),
    "tsvector": " ".join(f"w{n}:1" for n in range(PARTS)),
}


@pytest.mark.parametrize("name", TEXTS)
def test_reading_a_long_text(name: str, pacer: Counting) -> None:
    type_ = types.type_named(name) or types.extension_type(name)
    assert type_ is not None
    read = types.input_function(type_.oid, context(Settings()).settings)
    refused = {"cube": QueryError, "tsquery": RecursionError}.get(name)  # too many dimensions, too deep
    with nullcontext() if refused is None else pytest.raises(refused):
        read(TEXTS[name])
    assert pacer.yields >= EACH


WORDS = "word, " * PARTS
ITEMS = "[" + ",".join(['{"a": 1}'] * PARTS) + "]"
TREE = Jsonb([{"a": "1"}] * PARTS)
CALLS: dict[str, tuple[Any, ...]] = {
    "array_reverse(anyarray)": (Array(range(PARTS * EACH)),),
    "array_shuffle(anyarray)": (Array(range(PARTS * EACH)),),
    "unicode_assigned(text)": ("é" * PARTS * EACH,),
    "encode(bytea,text)": (WORDS.encode() * EACH, "escape"),
    "initcap(text)": (WORDS,),
    "json_array_length(json)": (ITEMS,),
    "json_object_field_text(json,text)": ('{"a":' + ITEMS + "}", "a"),
    "json_strip_nulls(json)": (ITEMS,),
    "jsonb_pretty(jsonb)": (TREE,),
    "jsonb_strip_nulls(jsonb)": (TREE,),
    "jsonb_exists_any(jsonb,text[])": (Jsonb(["y"]), Array(("x",) * PARTS)),
    "like_escape(text,text)": (WORDS, "o"),
    "replace(text,text,text)": (WORDS * EACH, "o", "0"),
    "similar_to_escape(text,text)": (WORDS, "o"),
    "textlike(text,text)": ("x", "%a_" * PARTS),
    "texticlike(text,text)": ("a" * 10 * PARTS, "%" + "a_" * 50 + "b%"),
    "textregexeq(text,text)": ("x", "ab*" * PARTS),
    "to_date(text,text)": ("2020", "x" * PARTS),
    "translate(text,text,text)": ("x", WORDS, "y"),
    "unistr(text)": (r"\0041" * PARTS,),
}


@pytest.mark.parametrize("signature", CALLS)
def test_a_function_of_a_long_value(signature: str, pacer: Counting) -> None:
    name = signature.partition("(")[0]
    found = next(
        proc
        for proc in procs_named(name) + newer_procs_named(name)
        if signature == f"{name}({','.join(types.format_type(oid, None) for oid in proc.proargtypes)})"
    )
    call = implementation(found)
    assert call is not None
    with suppress(QueryError) if name == "to_date" else nullcontext():  # the text is no date of that form
        call.call(*([context(Settings())] if call.needs_context else []), *CALLS[signature])
    assert pacer.yields >= EACH


WORD = "a\\b" * 100_000


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("hstore", f'k=>"{WORD}"', f'"k"=>"{"ab" * 100_000}"'),
        ("jsonpath", f'$."{WORD}"', f'$."{WORD}"'),
        ("int4range", f"[{'0' * 300_000}1,2]", "[1,3)"),
    ],
    ids=lambda value: value[:9],
)
def test_one_long_token_is_read_on_a_thread(name, text, expected, pacer, monkeypatch):
    monkeypatch.setattr(tokens, "MOMENT_SECONDS", 0)
    type_, settings = types.type_named(name) or types.extension_type(name), context(Settings()).settings
    assert types.output_function(type_.oid, settings)(types.input_function(type_.oid, settings)(text)) == expected
    assert pacer.threads


@pytest.mark.interpreted
@pytest.mark.parametrize("module", [hstore, jsonpath, ranges, textsearch])
def test_tokens_of_a_long_text_are_those_of_a_short_one(module, monkeypatch):
    draw = random.Random(3)
    texts = ["".join(draw.choices("a1äE \"'\\$.,:#@*=>[)(&<-/", k=draw.randrange(9))) for _ in range(1_500)]
    patterns = [found for found in vars(module).values() if isinstance(found, tokens.TokenPattern)]

    def read():
        matches = [token.match(text) for token in patterns for text in texts]
        return [found and (found.span(), found.groups(), found.lastgroup) for found in matches]

    short = read()
    monkeypatch.setattr(sliced, "SMALL", -1)
    assert any(short)
    assert read() == short


@pytest.mark.parametrize("name", ["lquery", "ltxtquery", "query_int", "macaddr", "macaddr8", "money"])
def test_what_is_read_at_once_has_a_limit(name):
    type_ = types.type_named(name) or types.extension_type(name)
    with pytest.raises(QueryError) as error:
        types.input_function(type_.oid, context(Settings()).settings)("1" * 70_000)
    assert error.value.sqlstate == "54000"


def test_many_short_parameters(pacer):
    assert formats.decoded([b"1"] * PARTS, [formats.Decoder(23, 0, SessionSettings({}))] * PARTS) == [1] * PARTS
    assert pacer.yields >= EACH


def test_the_likeness_of_long_texts(pacer: Counting) -> None:
    assert pg_trgm.word_similarity("xyz", WORDS) == 0
    assert pacer.yields >= PARTS


def test_a_path_pattern_with_many_stars_is_not_tried_in_every_way() -> None:
    assert not ltree._matches("a" + ".a" * 40, "*.a." * 12 + "b")
    assert ltree._matches("a" + ".a" * 40 + ".b", "*.a." * 12 + "b")


def test_like_finds_a_piece_with_any_characters_at_every_place(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(like, "COMPARED_AT_ONCE", 12)
    matches = like.like_matcher.__wrapped__("%a_bc%")
    for place in range(12):
        assert matches("x" * place + "a-bc" + "x" * (11 - place))
    assert not matches("xxa-bxxxxa-bxxxa-b")
