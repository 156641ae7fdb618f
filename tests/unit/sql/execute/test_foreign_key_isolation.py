"""Foreign keys in transactions that keep their snapshot: a parent may change under them, as long as its key stays."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.session.session import Session
from tests.asynchronous import async_fixture
from tests.inprocess import failure, run, session_of

LEVELS = ("REPEATABLE READ", "SERIALIZABLE")


@async_fixture
async def one(node: Node) -> Session:
    one = session_of(node)
    await run(one, "CREATE TABLE parent (id int PRIMARY KEY, code int UNIQUE, v int)")
    await run(one, "CREATE TABLE child (parent int REFERENCES parent, code int REFERENCES parent (code))")
    await run(one, "INSERT INTO parent VALUES (1, 10, 0), (2, 20, 0)")
    return one


@pytest.mark.parametrize("level", LEVELS)
async def test_a_parent_that_has_changed_since_can_be_referred_to(one: Session, two: Session, level: str) -> None:
    await run(one, f"BEGIN ISOLATION LEVEL {level}")
    assert await run(one, "SELECT count(*) FROM child") == [(0,)]
    await run(two, "UPDATE parent SET v = v + 1")
    await run(one, "INSERT INTO child VALUES (1, 20)")
    await run(one, "COMMIT")
    assert await run(two, "SELECT * FROM child") == [(1, 20)]


@pytest.mark.parametrize("level", LEVELS)
async def test_a_parent_that_has_gone_since_cannot(one: Session, two: Session, level: str) -> None:
    await run(one, f"BEGIN ISOLATION LEVEL {level}")
    assert await run(one, "SELECT count(*) FROM child") == [(0,)]
    await run(two, "DELETE FROM parent WHERE id = 1")
    assert (await failure(one, "INSERT INTO child VALUES (1, 20)")).sqlstate == "40001"


async def test_for_key_share_gives_the_row_of_the_snapshot(one: Session, two: Session) -> None:
    await run(one, "BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert await run(one, "SELECT v FROM parent WHERE id = 1") == [(0,)]
    await run(two, "UPDATE parent SET v = 5 WHERE id = 1")
    assert await run(one, "SELECT v FROM parent WHERE id = 1 FOR KEY SHARE") == [(0,)]
    assert (await failure(one, "SELECT v FROM parent WHERE id = 1 FOR SHARE")).sqlstate == "40001"
