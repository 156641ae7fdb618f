"""Every descriptor is stored with the mark that keeps releases before the previous one from misreading it."""

from functools import cache
from typing import Annotated
from unittest.mock import PropertyMock, patch

import pytest

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.errors import QueryError
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Column, Database
from shardforge.sql.catalog.sharing import declarations
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.versions import NEWEST, OLDEST, Declared, VersionGate
from tests.golden.definitions import DEFINITIONS, VARIANTS
from tests.inprocess import failure, run, run_script, running_node, session_of


async def test_every_row_has_the_mark_and_is_read_with_and_without_it(monkeypatch) -> None:
    monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
    async with running_node() as node:
        session = session_of(node)
        for sql in DEFINITIONS:
            await run(session, sql)
        [stored] = await stored_rows(session.coordinator, codec.CATALOG_PREFIX)
        rows = [row for _, row in stored]
        for script in VARIANTS:
            await run_script(session, f"BEGIN; {script}")
            made = [change for change in session.catalog.changes if change.descriptor is not None]
            rows += [codec.encode_row(change.database_id, change.descriptor, OLDEST) for change in made]
            await run(session, "ROLLBACK")
    assert len(rows) > len(stored) > 0
    for row in rows:
        assert row.startswith(b"%d" % OLDEST)
        assert codec.encode_row(*codec.decode_row(row), OLDEST) == row
        assert codec.decode_row(row[1:]) == codec.decode_row(b"4" + row[1:]) == codec.decode_row(row)


async def test_the_former_version_of_an_extension_may_still_be_named(node) -> None:
    session, version = session_of(node), "SELECT extversion FROM pg_extension WHERE extname = 'vector'"
    await run(session, "CREATE EXTENSION vector VERSION '0.5.1'")
    assert await run(session, version) == [("0.5.1",)]
    await run(session, "ALTER EXTENSION vector UPDATE")
    assert await run(session, version) == [("0.8.1",)]


async def test_a_new_field_waits_for_its_version_and_copies_keep_what_is_declared(monkeypatch, tmp_path) -> None:
    monkeypatch.setitem(Column.__annotations__, "virtual", Annotated[bool, Declared(NEWEST, copied=True)])
    monkeypatch.setitem(Column.__annotations__, "default", Annotated[str | None, Declared(OLDEST, copied=False)])
    monkeypatch.setattr(declarations, "_fields_towards", cache(declarations._fields_towards.__wrapped__))
    archive = await Archive.open(StoredDestination(str(tmp_path), create=True), create=True)
    before_the_raise = patch.object(VersionGate, "version", PropertyMock(return_value=OLDEST), create=True)
    monkeypatch.setitem(Database.__annotations__, "revision", int)  # or this newer field would be refused first
    add = "ALTER TABLE t ADD b int GENERATED ALWAYS AS (coalesce(a, 2)) VIRTUAL"
    async with running_node() as node, running_node() as other:
        session = session_of(node)
        with before_the_raise:
            await run(session, "CREATE TABLE t (a int DEFAULT 7)")
            assert (await failure(session, add)).sqlstate == "55000"
        await run(session, add)
        [table] = session.catalog.tables()
        assert codec.encode_row(1, table, NEWEST).startswith(b"%d" % NEWEST), "the previous release refuses this mark"
        with pytest.raises(QueryError, match='column property "virtual"'):
            codec.encode_dropped(codec.Dropped(table), OLDEST)
        await creation.create(LocalCluster(node.instance), archive)
        with before_the_raise, pytest.raises(QueryError, match="virtual"):
            await recovery.restore(LocalCluster(other.instance), archive)
        await recovery.restore(LocalCluster(other.instance), archive)
        assert await run(session_of(other), "INSERT INTO t DEFAULT VALUES RETURNING a, b") == [(None, 2)]
