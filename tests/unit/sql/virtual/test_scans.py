"""What is asked of one table costs the same among few tables as among many, and no row is left out for that."""

from __future__ import annotations

import pytest

from shardforge.sql.session.session import Session
from tests.inprocess import run
from tests.unit.sql.test_linear_statements import calls

ONE_TABLE = {
    "constraints": "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'm.t5'::regclass",
    "references": "SELECT conname FROM pg_constraint WHERE confrelid = 'm.t5'::regclass",
    "by name": "SELECT attname FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid WHERE c.relname = 't5'",
    "by pattern": "SELECT c.oid::regclass FROM pg_class c WHERE c.relname ~ '^(t5)$' AND c.relkind = 'r'",
    "of a list": "SELECT indexrelid::regclass FROM unnest(ARRAY['m.t5'::regclass::oid]) x JOIN pg_index"
    " ON indrelid = x",
    "outer joins": "SELECT c.relname, i.relname, con.conname, d.description FROM pg_class c"
    " JOIN pg_index x ON x.indrelid = c.oid JOIN pg_class i ON i.oid = x.indexrelid"
    " LEFT JOIN pg_constraint con ON con.conindid = i.oid AND con.contype = 'p'"
    " LEFT JOIN pg_description d ON d.objoid = c.oid AND d.objsubid = 0 WHERE c.oid = 'm.t5'::regclass",
    "subquery": "SELECT a.attname, (SELECT pg_get_expr(d.adbin, d.adrelid) FROM pg_attrdef d"
    " WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum)"
    " FROM pg_attribute a WHERE a.attrelid = 'm.t5'::regclass AND a.attnum > 0",
    "sequences": "SELECT (SELECT seqmax FROM pg_sequence WHERE seqrelid = "
    "pg_get_serial_sequence('m.t5', a.attname)::regclass) FROM pg_attribute a WHERE a.attrelid = 'm.t5'::regclass",
    "types": "SELECT t.typname FROM pg_class c JOIN pg_type t ON t.oid = c.reltype WHERE c.oid = 'm.t5'::regclass",
    "row type": "SELECT (SELECT array_agg(a.attname ORDER BY a.attnum) FROM pg_attribute a JOIN pg_class c"
    " ON a.attrelid = c.oid WHERE c.reltype = t.oid AND a.attnum > 0) FROM pg_type t WHERE t.oid = 'm.t5'::regtype",
    "standard": "SELECT column_name FROM information_schema.columns WHERE table_name = 't5' AND table_schema = 'm'",
    "elements": "SELECT column_name, e.data_type FROM information_schema.columns c"
    " LEFT JOIN information_schema.element_types e ON (object_schema, object_name, collection_type_identifier)"
    " = (table_schema, table_name, c.dtd_identifier) WHERE table_name = 't5'",
    "grants": "SELECT privilege_type FROM information_schema.table_privileges WHERE table_name = 't5'"
    " UNION ALL SELECT privilege_type FROM information_schema.udt_privileges WHERE udt_name = 't5'",
}
WHOLE = {
    "conrelid =": "conrelid IS NOT DISTINCT FROM",
    "confrelid =": "confrelid IS NOT DISTINCT FROM",
    "seqrelid =": "seqrelid IS NOT DISTINCT FROM",
    "reltype =": "reltype IS NOT DISTINCT FROM",
    "= 't5'": "LIKE 't5'",
    "~ '^(t5)$'": "~ '^t5$'",
}
"""Conditions that name no table, and mean the same."""


@pytest.mark.parametrize("name", ONE_TABLE)
async def test_one_table_among_many(session: Session, name: str) -> None:
    sql = ONE_TABLE[name]
    await run(session, "CREATE SCHEMA m")
    counts, columns = [], "id serial PRIMARY KEY, tags text[], v int DEFAULT 3 UNIQUE"
    for first, last in ((0, 20), (20, 120)):
        await run(session, "BEGIN")
        for number in range(first, last):
            parent = f"REFERENCES m.t{number - 1}" if number else ""
            await run(session, f"CREATE TABLE m.t{number} ({columns} {parent})")
        await run(session, "COMMENT ON TABLE m.t5 IS 'five'")
        await run(session, "COMMIT")
        await run(session, sql)
        counts.append(await calls(run(session, sql)))
    assert counts[1] < 1.2 * counts[0] + 100, counts
    whole = sql
    for condition, other in WHOLE.items():
        whole = whole.replace(condition, other)
    found = await run(session, sql)
    assert sorted(map(str, found)) == sorted(map(str, await run(session, whole)))
    assert found


async def test_the_tables_are_listed_as_they_are_now(one: Session, two: Session) -> None:
    """The list is kept from one question to the next, until the catalog changes."""
    names = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE relkind = 'r' AND oid > 16383"
    await run(one, "CREATE TABLE a (i int)")
    assert await run(one, names) == [("a",)]
    work = await calls(run(one, names))
    await run(two, "BEGIN")
    await run(two, "ALTER TABLE a RENAME TO b")
    await run(two, "CREATE TABLE c (i int)")
    assert (await run(one, names), await run(two, names)) == ([("a",)], [("b c",)])
    await run(two, "ROLLBACK")
    assert await run(two, names) == [("a",)]
    await run(two, "CREATE TABLE d (i int)")
    assert await run(one, names) == [("a d",)]
    assert await calls(run(one, names)) < 1.1 * work


async def test_only_its_session_sees_a_temporary_table_in_information_schema(one: Session, two: Session) -> None:
    await run(one, "CREATE TEMP TABLE t (id serial PRIMARY KEY, tags text[])")
    await run(one, "CREATE TEMP VIEW v AS TABLE t")
    await run(one, "CREATE TRIGGER g BEFORE UPDATE OF id ON t EXECUTE FUNCTION suppress_redundant_updates_trigger()")
    views = {
        "table": "tables columns views table_constraints key_column_usage",
        "trigger": "triggers triggered_update_columns",
        "object": "element_types",
        "sequence": "sequences",
    }
    for prefix, names in views.items():
        for view in names.split():
            sql = f"SELECT count(*) > 0 FROM information_schema.{view} WHERE {prefix}_schema LIKE 'pg_temp%'"
            assert (await run(one, sql), await run(two, sql)) == ([(True,)], [(False,)]), view


async def test_a_subquery_makes_the_rows_of_a_catalog_table_once(session: Session) -> None:
    """No index finds the rows of this table, so each look would make all of them."""
    sql = "SELECT count(*) FROM generate_series(1, {}) g WHERE g = 0 OR EXISTS (SELECT FROM pg_am WHERE amhandler = g)"
    await run(session, sql.format(1))
    few, many = [await calls(run(session, sql.format(rows)), "shardforge.sql.virtual") for rows in (2, 50)]
    assert 0 < many < 2 * few


async def test_the_casts_of_a_function_are_found_without_making_the_others(session: Session) -> None:
    """pg_dump asks so for each function."""
    sql = "SELECT count(*) FROM generate_series(1, 50) g WHERE g = 0 OR EXISTS (SELECT FROM pg_cast WHERE castfunc = g)"
    await run(session, sql)
    [(casts,)] = await run(session, "SELECT count(*) FROM pg_cast")
    assert 0 < await calls(run(session, sql), "shardforge.sql.virtual") / 50 < casts / 5
