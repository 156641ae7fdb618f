"""While nodes of release 0.6.0 may run, an expression that they cannot read or evaluate is refused."""

import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock, PropertyMock

import pytest

from shardforge.sql import pgdata
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.sharing.declarations import checked_version
from shardforge.sql.functions import registry
from shardforge.sql.session.session import Session
from shardforge.versions import NEWEST, OLDEST, ClusterVersion, VersionGate
from tests.golden.releases import PREVIOUS_RELEASE, source_of
from tests.inprocess import answer, run_each

TABLE = "CREATE TABLE {} (a text, b text, CHECK ((a, b) {} ('a', 'a')))"
CASTS = (
    "CREATE TABLE t (id uuid, label varchar)",
    "CREATE CAST (varchar AS uuid) WITH INOUT AS IMPLICIT",
    "CREATE FUNCTION same(int, int) RETURNS bool IMMUTABLE RETURN $1 = $2",
    "CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = same)",
)
WITH_CAST = (
    "CREATE VIEW v AS SELECT id = label FROM t",
    "CREATE MATERIALIZED VIEW v AS SELECT id = label FROM t",
    "CREATE POLICY p ON t WITH CHECK (id = label)",
    "CREATE RULE r AS ON INSERT TO t WHERE new.id = new.label DO INSTEAD NOTHING",
    "CREATE FUNCTION f(id uuid, label varchar) RETURNS bool RETURN id = label",
)


async def test_a_bytewise_row_comparison_is_not_stored_as_a_collated_one(session: Session) -> None:
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
        assert await answer(session, TABLE.format("collated", "<")) == []
        assert await answer(session, TABLE.format("bytewise", "~<~")) == "0A000"
    assert await answer(session, TABLE.format("bytewise", "~<~")) == []


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE TABLE t (a int, b text DEFAULT textin(int4out(1)))",
        "CREATE TABLE t (a int CHECK (textin(int4out(a)) <> ''))",
        "CREATE INDEX ON people (hashenum(feeling))",
        "CREATE TABLE t (a text CHECK (metaphone(a, 4) <> ''))",
        "CREATE INDEX ON people (dmetaphone(name))",
        "CREATE INDEX ON people (dmetaphone_alt(name))",
        "CREATE DOMAIN d AS mood CHECK (hashenum(VALUE) <> 0)",
        "CREATE TABLE t (a mood) PARTITION BY HASH (a by_label)",
    ],
)
async def test_a_new_built_in_function_waits_for_the_upgrade(session: Session, definition: str) -> None:
    for statement in (
        "CREATE TYPE mood AS ENUM ('sad')",
        "CREATE TABLE people (feeling mood, name text)",
        "CREATE EXTENSION fuzzystrmatch",
        "CREATE OPERATOR CLASS by_label FOR TYPE anyenum USING hash AS FUNCTION 2 hashenumextended(anyenum, int8)",
    ):
        assert await answer(session, statement) == []
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
        assert await answer(session, definition) == "55000"
    assert await answer(session, definition) == []


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE CAST (text AS json) WITHOUT FUNCTION",
        "CREATE CAST (json AS varchar) WITHOUT FUNCTION",
        "CREATE TABLE c (a int CHECK (a === ANY ('{1}')))",
        *WITH_CAST,
    ],
)
async def test_a_new_use_of_casts_and_operators_waits_for_the_upgrade(session: Session, definition: str) -> None:
    await run_each(session, *CASTS)
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
        assert await answer(session, definition) == "55000"
    assert await answer(session, definition) == []


@pytest.mark.parametrize("definition", WITH_CAST)
async def test_a_query_with_an_implicit_cast_has_a_version_mark(session: Session, definition: str) -> None:
    """The mark keeps release 0.6.0 from restoring a backup with it."""
    await run_each(session, *CASTS)
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(codec, "checked_version", spy := Mock(wraps=checked_version))
        await run_each(session, definition)
    assert max(checked_version(call.args[0], NEWEST) for call in spy.call_args_list) is ClusterVersion.V0_7


async def test_the_storage_of_columns_is_accepted_and_discarded(session: Session) -> None:
    change = "ALTER TABLE t ALTER a SET STORAGE MAIN, ALTER a SET COMPRESSION pglz"
    shown = "SELECT concat(attstorage, attcompression) FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum = 1"
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
        assert await answer(session, "CREATE TABLE t (a text STORAGE EXTERNAL COMPRESSION lz4)") == []
        assert await answer(session, change) == []
        assert await answer(session, shown) == [("x",)]
    assert await answer(session, change) == []
    assert await answer(session, shown) == [("mp",)]
    assert await answer(session, "ALTER TABLE t ALTER a SET STORAGE DEFAULT") == []
    assert await answer(session, shown) == [("xp",)]


IMPLEMENTED = """
from shardforge.sql import pgdata
from shardforge.sql.functions.registry import is_implemented
print(*(oid for oid in range(16384) if (row := pgdata.proc_by_oid(oid)) and is_implemented(row)))
"""


@pytest.mark.slow
@pytest.mark.interpreted
def test_a_function_says_whether_the_previous_release_lacks_it(tmp_path: Path) -> None:
    environment = os.environ | {"PYTHONPATH": str(source_of(PREVIOUS_RELEASE, tmp_path))}
    previous = set(map(int, subprocess.check_output((sys.executable, "-c", IMPLEMENTED), env=environment).split()))
    found = {row: registry._find(row) for oid in range(16384) if (row := pgdata.proc_by_oid(oid))}
    wrong = [row.proname for row, one in found.items() if one and (one.since > OLDEST) == (row.oid in previous)]
    assert not wrong, "see `since` in `implements`"
