"""A stored whole row keeps the names of its fields, or is refused. The recorded answers have the other cases."""

from __future__ import annotations

from shardforge.sql.session.session import Session
from tests.inprocess import failure, run, run_script


async def test_a_unique_index_over_a_whole_row_reads_its_field_names(session: Session) -> None:
    await run_script(session, "CREATE EXTENSION hstore; CREATE TABLE t (id int, v int)")
    await run_script(session, "CREATE UNIQUE INDEX ON t ((hstore(t) -> 'v')); INSERT INTO t VALUES (1, 2), (1, 3)")
    assert (await failure(session, "INSERT INTO t VALUES (9, 2)")).sqlstate == "23505"


async def test_a_partition_checks_its_own_whole_row(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int, CHECK (to_json(t.*)->>'id' <> '30')) PARTITION BY LIST (id)")
    await run(session, "ALTER TABLE t ADD CONSTRAINT z CHECK (CASE WHEN id > 0 THEN t.* END IS NOT NULL)")
    await run(session, "CREATE TABLE part PARTITION OF t DEFAULT")
    assert (await failure(session, "INSERT INTO t VALUES (30)")).sqlstate == "23514"
    assert (await failure(session, "INSERT INTO part VALUES (0)")).sqlstate == "23514"
    [(text,), _] = await run(
        session,
        "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'part'::regclass ORDER BY conname",
    )
    assert "to_json(part.*)" in text


async def test_a_copied_check_still_passes_its_row_to_a_function_of_the_first_table(session: Session) -> None:
    for text in (
        "CREATE TABLE t (id int, v int) PARTITION BY LIST (id)",
        "CREATE FUNCTION is_small(t) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1.v < 10; END'",
        "ALTER TABLE t ADD CHECK (is_small(t.*))",
        "CREATE TABLE part PARTITION OF t DEFAULT; ALTER TABLE t DETACH PARTITION part",
        "CREATE TABLE copied (extra int, LIKE t INCLUDING ALL)",
    ):
        await run_script(session, text)
    for table in ("part", "copied"):
        await run(session, f"INSERT INTO {table} (id, v) VALUES (11, 1)")
        assert (await failure(session, f"INSERT INTO {table} (id, v) VALUES (1, 11)")).sqlstate == "23514"


async def test_a_table_can_be_altered_while_a_check_passes_a_column_of_its_type_to_a_function(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int, v text)")
    await run(session, "CREATE TABLE holder (a t, CHECK (to_jsonb(a)->>'id' <> '3'))")
    await run_script(session, "ALTER TABLE t RENAME v TO w; ALTER TABLE t ADD z int")
    assert (await failure(session, "INSERT INTO holder VALUES (ROW(3, 'a', 1))")).sqlstate == "23514"
    listed = "SELECT conkey::text FROM pg_constraint WHERE conrelid = 'holder'::regclass AND contype = 'c'"
    assert await run(session, listed) == [("{1}",)]


async def test_a_check_with_a_whole_row_is_not_named_after_a_column(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int, v int, CHECK (t IS NOT NULL AND id > 0))")
    await run(session, "ALTER TABLE t DROP CONSTRAINT t_check")


async def test_an_inherited_check_sees_the_row_of_the_parent(session: Session) -> None:
    for text in (
        "CREATE TABLE t (id int, v int, CHECK (t IS NOT NULL))",
        "CREATE TABLE child (extra int) INHERITS (t); CREATE TABLE grandchild (more int) INHERITS (child)",
        "INSERT INTO child VALUES (1, 2, NULL); INSERT INTO grandchild VALUES (1, 2, NULL, NULL)",
        "ALTER TABLE t ADD CHECK (to_jsonb(t.*) - 'id' <> '{\"v\": 5}')",
    ):
        await run_script(session, text)
    for table in ("t", "child", "grandchild"):
        for values in ("(1, NULL)", "(1, 5)"):
            assert (await failure(session, f"INSERT INTO {table} VALUES {values}")).sqlstate == "23514"
    await run_script(session, "ALTER TABLE t RENAME v TO w; ALTER TABLE t ADD z int DEFAULT 1")
    await run_script(session, "INSERT INTO child (id, w) VALUES (1, 2); UPDATE t SET id = 2")
    assert (await failure(session, "UPDATE grandchild SET z = NULL")).sqlstate == "23514"
    await run_script(session, "ALTER TABLE t DROP z; INSERT INTO grandchild (id, w) VALUES (1, 2)")


async def test_a_stored_row_has_nulls_for_the_columns_that_its_table_gains(session: Session) -> None:
    for text in (
        "CREATE TABLE t (id int, v text); CREATE VIEW one AS SELECT ROW(1, 'a')::t AS r",
        "CREATE FUNCTION f(t) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1.id; END'",
        "CREATE UNIQUE INDEX ON t (f(t)); INSERT INTO t VALUES (1, 'a')",
        "ALTER TABLE t ADD z int; INSERT INTO t VALUES (2, 'b', 3); ALTER TABLE t RENAME v TO w",
    ):
        await run_script(session, text)
    assert (await failure(session, "INSERT INTO t VALUES (1, 'c', 4)")).sqlstate == "23505"
    assert await run(session, "SELECT r::text FROM one") == [("(1,a,)",)]
    assert (await failure(session, "SELECT ROW(1, 'a')::t")).sqlstate == "42846"
    assert (await failure(session, "CREATE VIEW two AS SELECT ROW(1, 'a')::t")).sqlstate == "42846"
