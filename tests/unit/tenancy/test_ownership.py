"""The tenant and its columns are inferred from the catalogs."""

from __future__ import annotations

import pytest

from shardforge.errors import QueryError
from shardforge.tenancy.catalog import read_database
from shardforge.tenancy.ownership import tenancy_of
from tests.tenant_schemas import CASES, tables, to

pytestmark = pytest.mark.costly


def model_of(connection, sql):
    connection.execute(sql)
    return read_database(lambda query: connection.execute(query).fetchall())


def short(name):
    return name and name.removeprefix("public.")


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_the_tenant_is_the_one_that_a_reader_would_name(connection, case):
    found = tenancy_of(model_of(connection, case.sql))
    if not case.columns:
        assert found is None
        return
    assert short(found.root) == case.root
    assert {short(name): holder.column for name, holder in found.columns.items()} == case.columns
    assert {short(name): short(key.target) for name, key in found.paths.items()} == case.paths


def test_the_user_can_name_the_tenant(connection):
    definitions = tables("org", '"Desk"', "other.org", f"seat: {to('org')}, {to('"Desk"', 'desk_id')}, floor_id int")
    database = model_of(connection, f"CREATE SCHEMA other; {definitions} CREATE TABLE heap (a int)")
    assert tenancy_of(database).root == "public.org"
    for name in ("Desk", '"Desk"', "public.Desk", 'public."Desk"'):
        assert tenancy_of(database, name).columns["public.seat"].column == "desk_id"
    by_column = tenancy_of(database, "floor_id")
    assert (by_column.root, by_column.columns["public.seat"].is_declared) == (None, False)
    for name, sqlstate in {"org": "42P09", "floor": "42P01", "": "42P01", "heap": "42P10"}.items():
        with pytest.raises(QueryError) as raised:
            tenancy_of(database, name)
        assert raised.value.sqlstate == sqlstate
