"""Exclusion constraints whose layout from release 0.6.0 hides conflicts are rebuilt without an operator's help."""

from __future__ import annotations

from unittest.mock import PropertyMock

import pytest
from msgspec.structs import replace

from shardforge.node import Node
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.golden.releases import until_rebuilt
from tests.inprocess import answer, run, run_script
from tests.planting import findings_of


async def create_as_in_0_6(session: Session, elements: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Create the table `t` with the descriptor that 0.6.0 stored, and hold the cluster at that version."""
    await run_script(
        session,
        f"""CREATE EXTENSION btree_gist; CREATE EXTENSION intarray;
        CREATE TABLE t (org int, name text, seats int[], EXCLUDE USING gist ({elements})) WITH (shard_key = 'org')""",
    )
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    table = session.catalog.table("public", "t", ())
    primary, index = table.indexes
    columns = tuple(replace(part, single_key=False, repeated=False) for part in index.columns)
    session.begin_statement("")
    await Ddl(begin_ddl(session)).revise(table, indexes=(primary, replace(index, columns=columns, scattered=False)))
    await session.commit()


@pytest.mark.parametrize(
    ("elements", "conflicting"), [("name WITH =, org WITH <>", "2, 'a', NULL"), ("seats WITH =", "1, 'b', '{}'")]
)
async def test_it_is_rebuilt_once_the_cluster_is_upgraded(
    node: Node, session: Session, elements: str, conflicting: str
) -> None:
    with pytest.MonkeyPatch.context() as monkeypatch:
        await create_as_in_0_6(session, elements, monkeypatch)
        await run(session, "INSERT INTO t VALUES (1, 'a', '{}')")
    assert node.instance is not None
    await until_rebuilt(node.instance)
    assert await answer(session, f"INSERT INTO t VALUES ({conflicting})") == "23P01"
    assert not await findings_of(node.instance)


async def test_until_then_an_update_that_keeps_a_term_is_checked(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    await create_as_in_0_6(session, "seats WITH &&", monkeypatch)
    await run(session, "INSERT INTO t VALUES (1, 'a', '{1,2,3}'), (2, 'b', '{7,8}')")
    assert await answer(session, "UPDATE t SET seats = '{1,2,3,4}' WHERE org = 1") == []
    assert await answer(session, "UPDATE t SET seats = '{1,2,3,4,8}' WHERE org = 1") == "23P01"
    assert await answer(session, "INSERT INTO t VALUES (3, 'c', '{2}')") == "23P01"
