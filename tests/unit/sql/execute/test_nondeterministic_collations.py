"""Indexes under nondeterministic collations. Statements are in golden/execute/types/loose_collations.jsonl."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.fixtures import session_after
from tests.inprocess import failure, run

SCHEMA = (
    "create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
    "create table t (id int primary key, email text collate ci unique)",
    "insert into t select g, 'User' || g || '@example.com' from generate_series(1, 2000) g",
    "analyze t",
)
FOUND = "select id from t where email = 'user7@EXAMPLE.com'"

session = session_after(*SCHEMA)


async def test_equal_texts_are_found_by_the_index(session: Session) -> None:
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
async def test_what_compares_stored_bytes_is_refused(session: Session, sql: str) -> None:
    assert (await failure(session, sql)).sqlstate == "0A000"


async def test_a_stored_type_gets_no_field_that_its_keys_would_ignore(session: Session) -> None:
    await run(session, "create type entry as (n int)")
    await run(session, "create table a (e entry unique)")
    assert (await failure(session, "alter type entry add attribute word text collate ci")).sqlstate == "0A000"


async def test_a_virtual_column_has_its_own_collation(session: Session) -> None:
    await run(session, "alter table t add plain text generated always as (email) virtual")
    await run(session, 'alter table t add loose text collate ci generated always as (email collate "C") virtual')
    found = "select plain = 'user7@example.com', loose = 'user7@example.com' from t where id = 7"
    assert await run(session, found) == [(False, True)]


async def test_a_check_may_compare_two_collations_that_order_bytes(session: Session) -> None:
    """Earlier releases have stored such checks, and their tables must take rows."""
    await run(session, 'create table a (x text collate "C", y text collate "POSIX", check (x < y))')
    await run(session, "insert into a values ('B', 'a')")
    assert (await failure(session, "insert into a values ('a', 'B')")).sqlstate == "23514"


async def test_a_query_may_mix_two_collations_that_order_bytes(session: Session) -> None:
    """PostgreSQL refuses these, but earlier releases have answered them."""
    await run(session, 'create table b (x text collate "C", y text collate "POSIX")')
    await run(session, "insert into b values ('a', 'B')")
    assert await run(session, "select x < y from b order by x || y") == [(False,)]
    assert await run(session, "select x from b union select y from b order by 1") == [("B",), ("a",)]
