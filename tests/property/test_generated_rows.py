"""The generated functions of changes of one row write the same bytes as the operators, and fail as they do."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.execute import Executable
from shardforge.sql.execute.generated import source
from shardforge.sql.session.session import Session
from tests.inprocess import run, running_node, session_of

TABLE = """CREATE TABLE t (
    s text, id int PRIMARY KEY, gone text, i int, v varchar(4) NOT NULL, h smallint, n numeric(6, 2), b bool, l bigint
)"""
EXTRAS = (
    "SELECT",
    "CREATE UNIQUE INDEX ON t (h)",
    "ALTER TABLE t ADD CHECK (i <> 7), ADD g text GENERATED ALWAYS AS (s || v) STORED",
)
COLUMNS = {"i": "I", "h": "I", "l": "I", "n": "I", "late": "I", "s": "S", "v": "S", "b": "B"}
GIVEN = {"I": ["$2", "$3", "3", "(-7)", "1073741824"], "S": ["$4", "'é'::text"], "B": ["($2 > 0)", "($3 = 7)"]}
STORED = {"I": ["i", "h", "l", "late", "id"], "S": ["s", "v"], "B": ["b"]}
FORMS = {
    "I": [*(f"(I {sign} I)" for sign in "+-*/%"), "length(S)", "coalesce(I, I)", "least(I, I)", "(I)::int2"],
    "S": ["(S || S)", "(I)::text", "(S)::varchar(2)", "case when B then S end", "case when B then S else S end"],
    "B": [
        *(f"(I {sign} I)" for sign in ("<", "<=", "=", "<>", ">=", ">")),
        *("(B and B)", "(B or B)", "(not B)", "(I is null)", "(S is not null)", "(S = S)"),
    ],
}
NUMBERS = (None, 0, 1, -1, 2, 7, -9, 40, 32767, 2**31 - 1, -(2**31))


def expression(chance: Random, kind: str, depth: int, *, reads: bool) -> str:
    if not depth:
        return chance.choice(GIVEN[kind] + (STORED[kind] if reads else []))
    return "".join(
        expression(chance, letter, chance.randrange(depth), reads=reads) if letter in FORMS else letter
        for letter in chance.choice(FORMS[kind])
    )


def statement(chance: Random) -> str:
    updates = chance.random() < 0.75
    names = chance.sample(sorted(COLUMNS), chance.randint(1, 3)) + ([] if updates else ["v"])
    values = {name: expression(chance, COLUMNS[name], chance.randrange(4), reads=updates) for name in names}
    returned = expression(chance, chance.choice("ISB"), 2, reads=True)
    returning = chance.choice(["", "RETURNING *", f"RETURNING {returned}, n"])
    if updates:
        return f"UPDATE t SET {', '.join(f'{n} = {value}' for n, value in values.items())} WHERE id = $1 {returning}"
    return f"INSERT INTO t (id, {', '.join(values)}) VALUES ($1 + 3, {', '.join(values.values())}) {returning}"


async def outcome(session: Session, prepared: Any, params: list[Any]) -> tuple[Any, ...]:
    try:
        rows = await session.fetch_all(await session.run(prepared, params))
        return repr(rows), dict(session.transaction().writes.values.items())
    except DatabaseError as error:
        return error.sqlstate, error.message, error.detail
    finally:
        await session.rollback()


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 30))])
async def test_generated_changes_equal_those_of_the_operators(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # The operators would first compute what only parameters decide, even in branches that no row takes.
    monkeypatch.setattr(Executable, "check", lambda *_: None)
    chance, written = Random(seed), 0
    async with running_node() as node:
        session = session_of(node)
        for text in (
            TABLE,
            EXTRAS[seed % len(EXTRAS)],
            "INSERT INTO t VALUES ('older layout', 1, 'x', 5, 'ab', 1, 1.5, true, -4)",
            "ALTER TABLE t DROP gone, ADD late int DEFAULT 11",
            "INSERT INTO t VALUES ('', 2, -8, 'abcd', 2, 0, false, 2 ^ 62), ('ü', 3, 9, '', 3, 2, true, 6)",
            "INSERT INTO t (id, v, late) VALUES (4, 'n', NULL)",
        ):
            await run(session, text)
        for _ in range(80):
            text = statement(chance)
            prepared: Any = session.prepare(text, [23, 23, 23, 25])
            generated = prepared.executable.one_row
            if generated is None:  # its constants overflow
                continue
            for key in range(1, 5):
                params = [key, *chance.choices(NUMBERS, k=2), chance.choice([None, "", "ß", "longer"])]
                prepared.executable.one_row = None
                expected = await outcome(session, prepared, params)
                prepared.executable.one_row = generated
                assert await outcome(session, prepared, params) == expected, (text, params)
                written += isinstance(expected[1], dict)
    assert written > 100


async def test_sources_are_short_and_have_no_text_of_users(monkeypatch: pytest.MonkeyPatch) -> None:
    texts, maker = list[str](), source._maker
    monkeypatch.setattr(source, "_maker", lambda text: (texts.append(text), maker(text))[1])
    names = [f"mine{number}" for number in range(300)]
    async with running_node() as node:
        session = session_of(node)
        for text in (
            f"CREATE TABLE mine (id int PRIMARY KEY, {', '.join(f'{name} text' for name in names)})",
            "INSERT INTO mine VALUES (1, 'mine')",
            f"UPDATE mine SET {', '.join(f'{name} = mine0 || 1' for name in names)} WHERE id = 1",
            f"UPDATE mine SET mine1 = {'lower(' * 60}mine2 || 'mine'{')' * 60} WHERE id = 1",
            "DO $$ DECLARE mine text; BEGIN <<mine2>> LOOP mine := mine || 'mine'; EXIT mine2; END LOOP; END $$",
        ):
            await session.execute(text)
        assert (await session.execute("SELECT mine1, mine299 FROM mine"))[0] == [("mine1mine", "mine1")]
    assert len(texts) >= 5
    assert [text for text in texts if "mine" in text or len(text) > 2000] == []
