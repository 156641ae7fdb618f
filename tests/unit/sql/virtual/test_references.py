"""Each oid in the catalog names a row that exists, in a database with every kind of object."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shardforge.sql import pgdata
from shardforge.sql.session.session import Session
from tests.inprocess import run

OBJECTS = Path(__file__).with_name("every_object.sql").read_text().removesuffix(";\n").split(";\n")
BY_CATALOG = (
    ("pg_depend", "classid", "objid"),
    ("pg_depend", "refclassid", "refobjid"),
    ("pg_shdepend", "classid", "objid"),
    ("pg_shdepend", "refclassid", "refobjid"),
    ("pg_description", "classoid", "objoid"),
    ("pg_shdescription", "classoid", "objoid"),
    ("pg_init_privs", "classoid", "objoid"),
)
"""The references whose target is the catalog table that another column names."""


def references(rows: list[tuple[Any, ...]], *, is_array: bool, is_optional: bool) -> Iterator[tuple[Any, ...]]:
    for *others, last in rows:
        for value in last.elements if is_array and last is not None else [last]:
            if value is not None and not (is_optional and value == 0):
                yield *others, value


async def dangling(session: Session) -> dict[str, list[Any]]:
    """The references without a target, by the columns that hold them."""
    known: dict[tuple[str, str], set[Any]] = {}

    async def targets(table: str, columns: str) -> set[Any]:
        if (table, columns) not in known:
            known[table, columns] = set(await run(session, f"SELECT {columns} FROM {table}"))
        return known[table, columns]

    found: dict[str, list[Any]] = {}
    keys = """SELECT fktable::text, array_to_string(fkcols, ', '), pktable::text, array_to_string(pkcols, ', '),
        is_array, is_opt FROM pg_get_catalog_foreign_keys()"""
    for table, columns, target, target_columns, is_array, is_optional in await run(session, keys):
        rows = await run(session, f"SELECT {columns} FROM {table}")
        wanted = set(references(rows, is_array=is_array, is_optional=is_optional))
        found[f"{table} ({columns})"] = sorted(wanted - await targets(target, target_columns))
    for table, catalog, column in BY_CATALOG:
        for target, oid in await run(session, f"SELECT {catalog}::regclass::text, {column} FROM {table}"):
            listing = "pg_largeobject_metadata" if target == "pg_largeobject" else target
            if (oid,) not in await targets(listing, "oid"):
                found.setdefault(f"{table} ({column} in {target})", []).append(oid)
    return {where: oids for where, oids in found.items() if oids}


@pytest.mark.parametrize("version", [15, pytest.param(18, marks=pytest.mark.slow)])
async def test_each_reference_between_catalog_tables_finds_its_row(session: Session, version: int) -> None:
    await run(session, f"ALTER DATABASE shardforge SET shardforge.postgresql_version = {version}")
    for name in pgdata.extensions():
        await run(session, f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE')
    for statement in OBJECTS:
        await run(session, statement)
    assert len(await run(session, "SELECT FROM pg_get_catalog_foreign_keys()")) > 200
    assert await dangling(session) == {}
    for table in ("pg_class", "pg_type", "pg_proc", "pg_constraint", "pg_trigger", "pg_operator", "pg_opclass"):
        assert await run(session, f"SELECT oid FROM {table} GROUP BY 1 HAVING count(*) > 1") == [], table
    assert await run(session, "SELECT oid FROM pg_type WHERE format_type(oid, NULL) = '???'") == []
