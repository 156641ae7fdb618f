"""Comments may stand wherever blanks may: recorded statements mean the same with comments between their tokens."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any

import pytest

from shardforge.errors import DatabaseError, QueryError
from shardforge.server.redaction import redacted
from shardforge.server.statement_texts import query_id_and_text
from shardforge.sql.parse import parse
from shardforge.sql.parse.lexemes import constants_and_comments, lexemes
from tests.inprocess import run_text

GOLDEN = Path(__file__).parents[1] / "golden"
COMMENTS = ["/**/", "/* it's /* nested; */ \"é */", "-- it's $$ /* 名\n", "--\r", "/* -- 7 */", " -- -\n-- 'x'\n"]


def _recorded(pattern: str) -> list[dict[str, Any]]:
    return [json.loads(line) for path in sorted(GOLDEN.glob(pattern)) for line in path.read_text().splitlines()]


def _commented(text: str, chance: random.Random, *, in_bodies: bool = False) -> str:
    """The text with a comment in each gap between tokens, unless it has comments of its own."""
    if "--" in text or "/*" in text:
        return text
    pieces, done = [], 0
    for kind, start, end, _ in lexemes(text):
        own = text[start:end]
        if in_bodies and kind == "dollars" and ("plpgsql" in text or text.lower().startswith("do ")):
            body = own[own.index("$", 1) + 1 : own.rindex("$", 0, -1)]
            own = f"$body${_commented(body, chance)}$body$"
        has_room = start > done or own in "(),;"
        gap = text[done:start] or " " * (has_room and text[:start].endswith("-"))  # a minus would join the `--`
        pieces += [gap, chance.choice(COMMENTS) if has_room else "", own]
        done = end
    return "".join([*pieces, " ", chance.choice(COMMENTS)])


def _without_places(tree: Any) -> Any:
    if isinstance(tree, list):
        return [_without_places(item) for item in tree]
    if isinstance(tree, dict):
        places = ("location", "_start", "_end", "_len")
        return {key: _without_places(value) for key, value in tree.items() if not key.endswith(places)}
    return tree


def _meaning(text: str) -> Any:
    """The trees, or the error with the character that it points at."""
    try:
        return [_without_places(statement.node) for statement in parse(text)]
    except QueryError as error:
        return error.sqlstate, error.message, error.position and text[error.position - 1 : error.position]


@pytest.mark.parametrize("count", [300, pytest.param(5000, marks=pytest.mark.slow)])
def test_comments_change_neither_the_tree_nor_the_place_of_an_error(count: int) -> None:
    chance = random.Random(count)
    for recorded in chance.sample(_recorded("execute/*/*.jsonl"), count):
        plain = recorded["sql"]
        text = _commented(plain, chance)
        assert _meaning(text) == _meaning(plain), text
        assert "".join(redacted(text).split()) == "".join(redacted(plain).split()), text
        assert query_id_and_text(text, planned=False)[0] == query_id_and_text(plain, planned=False)[0], text


@pytest.mark.parametrize(
    "name",
    [
        "routines/plpgsql",
        "dml/current_of",
        pytest.param("queries/queries", marks=pytest.mark.slow),
        pytest.param("types/datetimes", marks=pytest.mark.slow),
    ],
)
async def test_comments_change_no_answer(session, name: str) -> None:
    chance = random.Random(name)
    for recorded in _recorded(f"execute/{name}.jsonl"):
        text = _commented(recorded["sql"], chance, in_bodies=True)
        try:
            rows, _ = await run_text(session, text)
        except DatabaseError as error:
            found: Any = error.sqlstate
        else:
            found = sorted(rows, key=repr)
        assert found == (recorded["error"][0] if "error" in recorded else sorted(recorded["rows"], key=repr)), text


def test_an_error_behind_a_comment_in_a_phrase_has_its_place() -> None:
    text = "SELECT 'é' NOT /* 名前 */ IN ('a') FROM FROM"
    with pytest.raises(QueryError) as raised:
        parse(text)
    assert raised.value.position == text.rindex("FROM") + 1


def test_a_statement_with_a_comment_in_a_phrase_is_counted_with_parameters() -> None:
    assert query_id_and_text("SELECT 5 NOT/**/IN (7)", planned=True)[1].split() == ["SELECT", "$1", "NOT", "IN", "($2)"]


def test_a_script_is_split_outside_of_comments() -> None:
    script = "SELECT 1 NOT /* é; */ IN (2); SELECT 'a' -- ;\n'b'"
    found = [(statement.offset, statement.text) for statement in parse(script)]
    assert found == [(0, "SELECT 1 NOT /* é; */ IN (2)"), (30, "SELECT 'a' -- ;\n'b'")]


def test_show_shards_takes_comments() -> None:
    (statement,) = parse("/* a */ SHOW /* b */ SHARDS -- c\n FROM/**/TABLE t; -- d")
    assert statement.node["VariableShowStmt"]["relation"]["relname"] == "t"


def test_the_search_for_constants_finds_those_that_the_whole_scanner_finds() -> None:
    chance = random.Random(1)
    pieces = [*"'\"$.-/*\\ \nEeuUxn_é1;:<", "--", "/*", "*/", "$a$", "$1", "&", "..", "1e-", "''"]
    for _ in range(5000):
        text = "".join(chance.choices(pieces, k=chance.randrange(12)))
        wanted = [one for one in lexemes(text) if one.kind not in ("word", "quoted", "parameter", "sign")]
        assert list(constants_and_comments(text)) == wanted, text
