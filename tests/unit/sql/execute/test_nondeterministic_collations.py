"""Indexes under nondeterministic collations. Statements are in golden/execute/types/loose_collations.jsonl."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import given_by
from tests.beside_writers import play as play_with
from tests.inprocess import failure, run

SCHEMA = (
    "create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
    "create table t (id int primary key, email text collate ci unique)",
    "insert into t select g, 'User' || g || '@example.com' from generate_series(1, 2000) g",
    "analyze t",
)
FOUND = "select id from t where email = 'user7@EXAMPLE.com'"


def play(scenario) -> None:
    play_with(scenario, SCHEMA)


@given_by(play)
async def test_equal_texts_are_found_by_the_index(node: Node, session: Session) -> None:
    for query in (FOUND, "select id from t where email in ('user7@EXAMPLE.com', 'x')"):
        assert "t_email_key" in str(await run(session, f"explain {query}"))
        assert await run(session, query) == [(7,)]
    ordered = 'select email from t order by email collate "C" limit 2'
    assert "t_email_key" not in str(await run(session, f"explain {ordered}")), "it is in another order"
    assert await run(session, ordered) == [("User1000@example.com",), ("User1001@example.com",)]


@pytest.mark.parametrize(
    "sql",
    [
        "create table a (e t unique)",
        "create table a (e t[] primary key)",
        "create table a (e text collate ci unique deferrable)",
        "create table a (e text collate ci, exclude using btree (e with =))",
        "create unique index on t (lower(email))",
    ],
)
@given_by(play)
async def test_what_compares_stored_bytes_is_refused(node: Node, session: Session, *, sql: str) -> None:
    assert (await failure(session, sql)).sqlstate == "0A000"
