"""An online rewrite validates under its lock only the constraints that it may have broken."""

from __future__ import annotations

import pytest

from shardforge.node import Node
from shardforge.sql.ddl.tables import alter_table
from shardforge.sql.session.session import Session
from tests.beside_writers import after_the_copy, described, locked_reads
from tests.fixtures import session_after
from tests.inprocess import failure, run, run_each, session_of

session = session_after(
    "create table parent (id int primary key, code varchar(5) unique, price numeric(6, 2) unique)",
    """create table child (
        id int primary key, parent int references parent, code varchar(5) references parent (code),
        price numeric(6, 2) references parent (price), once int unique deferrable, apart int, exclude (apart with =)
    )""",
    "insert into parent select g, g || '  ', g + 0.25 from generate_series(1, 9) g",
    "insert into child select id, id, code, price, id, id from parent",
)


@pytest.fixture(autouse=True)
def all_tables_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alter_table, "ROWS_UNDER_THE_LOCK", 0)


async def test_rows_that_move_or_keep_their_values_are_not_read_under_the_lock(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = locked_reads(monkeypatch)
    for name, command in (
        ("child", "set (shard_key = 'id')"),
        ("parent", "set (shard_key = 'id')"),
        ("child", "reset (shard_key)"),
        ("parent", "set (sharding = 'hash')"),
        ("child", "alter parent type bigint"),
        ("parent", "alter id type bigint using id::bigint"),
        ("child", "alter parent type smallint"),
        ("parent", "alter id type numeric(9)"),
        ("parent", "alter price type numeric(9, 3)"),
        ("parent", 'alter code type text collate "en-x-icu"'),
        ("child", "alter once type bigint"),
        ("child", "alter apart type bigint"),
    ):
        before = await described(session, name)
        await run(session, f"alter table {name} {command}")
        assert (await described(session, name)).storage_id != before.storage_id, command
        assert not reads, command
        assert (await failure(session, "delete from parent where id = 3")).sqlstate == "23503", command
        assert (await failure(session, "insert into child values (10, 10)")).sqlstate == "23503", command
        await run_each(session, "insert into child values (10, 3, '3  ', 3.25)", "delete from child where id = 10")


async def test_a_cast_that_may_change_a_value_is_validated(session: Session) -> None:
    for command, sqlstate in {
        "parent alter id type numeric(9, -1)": "23505",
        "child alter once type numeric(9, -1)": "23505",
        "child alter parent type bigint using parent::bit(2)::bigint": "23503",
        "child alter parent type bigint using once::bigint + 1": "23503",
        "parent alter price type numeric(9, 1)": "23503",
        "parent alter code type varchar(2)": "23503",
    }.items():
        assert (await failure(session, f"alter table {command}")).sqlstate == sqlstate, command


async def test_an_expression_that_depends_on_the_type_is_validated(session: Session) -> None:
    await run_each(
        session,
        "create table t (n int, exclude ((substr(to_hex(n), 1, 8)) with =))",
        "insert into t values (-1), (-2)",
    )
    assert (await failure(session, "alter table t alter n type bigint")).sqlstate == "23P01"


@pytest.mark.parametrize("name", ["parent", "child"])
@pytest.mark.parametrize("command", ["alter id type bigint", "set (shard_key = 'id')"])
async def test_a_foreign_key_is_enforced_during_the_copy(
    node: Node, session: Session, name: str, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = session_of(node)
    async with after_the_copy(monkeypatch).beside(session, f"alter table {name} {command}") as altering:
        await run_each(other, "insert into parent values (10)", "insert into child values (10, 10)")
        assert (await failure(other, "delete from parent where id = 10")).sqlstate == "23503"
        assert (await failure(other, "insert into child values (11, 11)")).sqlstate == "23503"
    await altering
    assert (await failure(other, "delete from parent where id = 10")).sqlstate == "23503"
