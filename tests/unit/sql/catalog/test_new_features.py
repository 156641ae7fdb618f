"""No definition reaches a node of the previous release that would misread it."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.backup import creation, recovery
from shardforge.backup.archive import Archive
from shardforge.backup.local import LocalCluster
from shardforge.backup.place import StoredPlace
from shardforge.errors import QueryError
from shardforge.node import Node
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.versions import OLDEST
from tests.inprocess import failure, run, running_node, session_of

ANY_CASE = "CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
NEW = {
    "an index that gives its shard key a nondeterministic collation": [
        ANY_CASE,
        "CREATE TABLE t (org text PRIMARY KEY) WITH (shard_key = org)",
        "CREATE INDEX ON t (org COLLATE any_case)",
        "CREATE TABLE referring (name text COLLATE any_case REFERENCES t)",
        "CREATE UNIQUE INDEX ON t (org COLLATE any_case)",
    ],
    "a primary key with a nondeterministic collation": [
        ANY_CASE,
        "CREATE TABLE t (name text COLLATE any_case UNIQUE)",
        "ALTER TABLE t ADD PRIMARY KEY (name)",
    ],
    "a partition key with a nondeterministic collation": [
        ANY_CASE,
        'CREATE TABLE sorted (name text COLLATE "de-x-icu") PARTITION BY RANGE (name)',
        "CREATE TABLE t (name text COLLATE any_case) PARTITION BY LIST (name)",
    ],
    "XPath or XMLROOT in an expression": [
        "CREATE FUNCTION public.xpath(int) RETURNS int IMMUTABLE RETURN 1",
        "CREATE TABLE t (x xml, note text DEFAULT 'xpath(', n int DEFAULT xpath(1))",
        "ALTER TABLE t ADD CHECK (xmlexists('/a' PASSING x))",
    ],
    "a column of type jsonpath": ["CREATE TABLE t (a int)", "ALTER TABLE t ADD paths jsonpath[]"],
    "a comment on an operator": [
        "CREATE OPERATOR === (leftarg = int, rightarg = int, function = int4eq)",
        "COMMENT ON OPERATOR === (int, int) IS 'the same'",
    ],
    "DEFAULT VALUES in a rule": [
        "CREATE TABLE t (a text)",
        "CREATE RULE quoted AS ON UPDATE TO t DO INSERT INTO t VALUES (' DEFAULT VALUES')",
        "CREATE RULE r AS ON DELETE TO t DO INSERT INTO t DEFAULT VALUES",
    ],
    "the collation of a language": ['CREATE DOMAIN word AS text COLLATE "de-x-icu"'],
    "a field with the collation of a language": [
        'CREATE TYPE entry AS (code text COLLATE "C")',
        'ALTER TYPE entry ADD ATTRIBUTE word text COLLATE "de-x-icu"',
    ],
    "a CONNECTION LIMIT": ["CREATE DATABASE shop", "ALTER DATABASE shop CONNECTION LIMIT 5"],
    "a whole row in a CHECK": ["CREATE TABLE t (a int)", "ALTER TABLE t ADD CHECK (t.* IS NOT NULL)"],
}
"""Each feature with a script whose last statement needs it."""


def before_the_raise(node: Node) -> Any:
    return patch.object(node.peering.gate, "allows", lambda since: since <= OLDEST)


async def marks(node: Node) -> set[bytes]:
    [rows] = await stored_rows(session_of(node).coordinator, codec.CATALOG_PREFIX)
    return {row[:1] for _, row in rows}


@pytest.mark.parametrize("feature", NEW)
async def test_a_new_definition_is_refused_before_the_raise_and_marked_after_it(feature: str) -> None:
    *old, new = NEW[feature]
    async with running_node() as node:
        session = session_of(node)
        with before_the_raise(node):
            for sql in old:
                await run(session, sql)
            error = await failure(session, new)
        assert (error.sqlstate, feature in error.message) == ("55000", True), error.message
        assert b"5" not in await marks(node)
        await run(session, new)
        assert b"5" in await marks(node)


async def test_a_restore_waits_for_the_raise(tmp_path: Path) -> None:
    archive = await Archive.open(StoredPlace(str(tmp_path), create=True), create=True)
    async with running_node() as node:
        await run(session_of(node), "CREATE DATABASE shop CONNECTION LIMIT 5")
        await creation.create(LocalCluster(node.instance), archive)
    async with running_node() as node:
        with before_the_raise(node), pytest.raises(QueryError, match='"shop" cannot use a CONNECTION LIMIT'):
            await recovery.restore(LocalCluster(node.instance), archive)
        await recovery.restore(LocalCluster(node.instance), archive)
        assert await run(session_of(node), "SELECT datconnlimit FROM pg_database WHERE datname = 'shop'") == [(5,)]
