"""Domains beside what other sessions do, and on the way of COPY."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, session_of
from tests.locks import until_blocked


@async_fixture
async def one(node: Node) -> AsyncIterator[Session]:
    one = session_of(node)
    await run(one, "CREATE DOMAIN small AS int CHECK (value < 100)")
    await run(one, "CREATE TABLE t (id int PRIMARY KEY, a small)")
    async with asyncio.timeout(10):
        yield one


async def test_a_new_rule_holds_for_statements_prepared_before(one: Session, two: Session) -> None:
    await run(two, "PREPARE p AS INSERT INTO t VALUES ($1, $2)")
    await run(two, "EXECUTE p(1, 50)")
    await run(one, "ALTER DOMAIN small ADD CONSTRAINT smaller CHECK (value < 60)")
    assert (await failure(two, "EXECUTE p(2, 70)")).constraint == "smaller"


async def test_a_new_rule_waits_for_writers_and_sees_their_rows(one: Session, two: Session) -> None:
    await run(two, "BEGIN")
    await run(two, "INSERT INTO t VALUES (1, 70)")
    altering = asyncio.create_task(failure(one, "ALTER DOMAIN small ADD CHECK (value < 60)"))
    await until_blocked(one, altering)
    await run(two, "COMMIT")
    assert (await altering).sqlstate == "23514"


async def test_a_domain_is_not_dropped_under_a_table_that_is_being_made(one: Session, two: Session) -> None:
    await run(one, "CREATE DOMAIN other AS int")
    await run(two, "BEGIN")
    await run(two, "CREATE TABLE u (a other)")
    dropping = asyncio.create_task(failure(one, "DROP DOMAIN other"))
    await until_blocked(one, dropping)
    await run(two, "COMMIT")
    assert (await dropping).sqlstate == "2BP01"


async def test_clients_are_told_the_domain_of_a_parameter(one: Session) -> None:
    """As PostgreSQL does: the first use tells the type, and a comparison is one of the types below."""
    [[domain, array]] = await run(one, "SELECT 'small'::regtype::oid::int, 'small[]'::regtype::oid::int")

    def described(text: str, *declared: int) -> tuple[int, ...]:
        prepared = one.prepare(text, declared)
        assert prepared is not None
        return prepared.described_types

    assert described("SELECT $1::small, $2::small[]") == (domain, array)
    assert described("INSERT INTO t VALUES ($1, $2)") == (23, domain)
    assert described("UPDATE t SET a = $1 WHERE a = $2") == (domain, 23)
    assert described("SELECT $1::int, $1::small") == (23,)
    assert described("SELECT $1 + 1", domain) == (domain,)
    assert described("EXPLAIN SELECT $1::small") == (domain,)
