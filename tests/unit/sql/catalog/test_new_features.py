"""No definition reaches a node of the previous release that would misread it."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, get_args
from unittest.mock import patch

import msgspec
import pytest
from msgspec import inspect
from msgspec.structs import replace

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.local import LocalCluster
from shardforge.backup.place import StoredPlace
from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import NotNull
from shardforge.sql.catalog.grants import Membership
from shardforge.sql.catalog.sharing.new_features import new_feature
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.ddl.backfill.writer import BATCH, BulkWriter
from shardforge.versions import OLDEST
from tests.golden.definitions import NEW, OLD
from tests.golden.forms import RECORDED
from tests.inprocess import failure, run, run_script, running_node, session_of

GATED = {
    "Check.enforced": False,
    "Collation.order": "glibc-2.36",
    "Column.not_null_constraint": NotNull("given"),
    "Column.virtual": True,
    "Database.locale": "de",
    "Database.provider": "i",
    "Database.text_order": "de",
    "ForeignKey.enforced": False,
    "Grant.explicit": True,
    "IndexColumn.order": "glibc-2.36",
    "PartitionColumn.order": "glibc-2.36",
    "Role.memberships": (Membership(10, may_set=False),),
    "Role.needs_admin_option": True,
    "Table.text_order": "",
}
"""The fields that the previous release lacks, each with a value that it must not meet."""
MAY_BE_DROPPED = {
    "Database.collate",  # without a `text_order` it is one of the names of byte order
    "Table.readable_from",  # the commit of the descriptor counts instead
}


def added_fields(info: Any, old: Any) -> Iterator[str]:
    """The fields of a type and of its parts that a recorded shape lacks."""
    if isinstance(info, inspect.StructType) and old != "itself":
        for field in info.fields:
            if field.name in old["fields"]:
                yield from added_fields(field.type, old["fields"][field.name])
            else:
                yield f"{info.cls.__name__}.{field.name}"
    elif isinstance(info, inspect.UnionType):
        for one, shape in zip(info.types, old["one of"], strict=True):
            yield from added_fields(one, shape)
    elif isinstance(info, inspect.CollectionType | inspect.DictType):
        yield from added_fields(info.value_type if isinstance(info, inspect.DictType) else info.item_type, old[-1])


def test_every_added_field_is_accounted_for() -> None:
    previous = json.loads(RECORDED.read_text(encoding="utf-8"))
    added = [
        added_fields(inspect.type_info(kind), previous[f"stored {kind.__name__}"]) for kind in get_args(Descriptor)
    ]
    assert set().union(*added) == GATED.keys() | MAY_BE_DROPPED, "see docs/design/upgrades.md"


def with_field(value: Any, name: str) -> Any:
    """A descriptor in which that field of `GATED` is set everywhere."""
    if isinstance(value, tuple):
        return tuple(with_field(item, name) for item in value)
    if not isinstance(value, msgspec.Struct):
        return value
    kind, field = name.split(".")
    if type(value).__name__ == kind:
        return replace(value, **{field: GATED[name]})
    return type(value)(*with_field(msgspec.structs.astuple(value), name))


def before_the_raise(node: Node) -> Any:
    return patch.object(node.peering.gate, "allows", lambda since: since <= OLDEST)


@asynccontextmanager
async def old_catalog() -> AsyncIterator[Node]:
    async with running_node() as node:
        session = session_of(node)
        with before_the_raise(node):
            for sql in OLD:
                await run(session, sql)
        yield node


async def test_old_statements_store_old_forms_and_each_new_field_marks_a_row() -> None:
    async with old_catalog() as node:
        session = session_of(node)
        await run(session, "CREATE TABLE later (n int NOT NULL REFERENCES t, s text UNIQUE CHECK (s > 'a'))")
        assert await run(session, "SELECT extversion FROM pg_extension WHERE extname = 'vector'") == [("0.5.1",)]
        [rows] = await stored_rows(session.coordinator, codec.CATALOG_PREFIX)
    assert not any(codec.is_marked(row) for _, row in rows)
    descriptors = [codec.decode_row(row)[1] for _, row in rows]
    for name in GATED:
        changed = [new for old in descriptors if (new := with_field(old, name)) != old]
        assert changed, name
        for new in changed:
            row = codec.encode_row(7, new)
            assert codec.is_marked(row), name
            assert codec.decode_row(row) == (7, new)


async def test_new_definitions_are_refused_before_the_raise_and_marked_after_it() -> None:
    async with old_catalog() as node:
        session = session_of(node)
        for script, words in NEW.items():
            with before_the_raise(node):
                error = await failure(session, script.partition(";")[0])
            assert (error.sqlstate, words in error.message) == ("55000", True), (script, error.message)
            await run_script(session, f"BEGIN; {script}")
            last = {change.id: change.descriptor for change in session.catalog.changes}
            assert any(map(new_feature, last.values())), script
            await run(session, "ROLLBACK")


async def test_a_rewrite_is_refused_before_it_commits_a_marker() -> None:
    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE EXTENSION vector")
        await run(session, f"CREATE TABLE t AS SELECT '[1]'::vector AS v FROM generate_series(0, {BATCH})")
        with before_the_raise(node), patch.object(BulkWriter, "_place_marker", side_effect=AssertionError):
            assert (await failure(session, "ALTER TABLE t ALTER v TYPE halfvec")).sqlstate == "55000"


async def test_a_restore_waits_for_the_raise(tmp_path: Path) -> None:
    archive = await Archive.open(StoredPlace(str(tmp_path), create=True), create=True)
    create = "CREATE DATABASE shop LOCALE 'en_US.UTF-8'"
    async with running_node() as node:
        await run(session_of(node), create)
        await creation.create(LocalCluster(node.instance), archive)
    async with running_node() as node:
        with before_the_raise(node):
            assert (await failure(session_of(node), create)).sqlstate == "55000"
            with pytest.raises(QueryError, match='"shop" cannot use the locale "en_US'):
                await recovery.restore(LocalCluster(node.instance), archive)
        await recovery.restore(LocalCluster(node.instance), archive)
        assert await run(session_of(node, database="shop"), "SELECT 'a' < 'B'") == [(True,)]
