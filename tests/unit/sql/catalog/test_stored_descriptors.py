"""Every descriptor is stored with the mark that keeps releases before 0.5.0 from misreading it."""

from shardforge.sql.catalog import codec
from shardforge.sql.catalog.stored_rows import stored_rows
from tests.golden.definitions import DEFINITIONS, VARIANTS
from tests.inprocess import run, run_script, running_node, session_of


async def test_every_row_has_the_mark_and_is_read_with_and_without_it() -> None:
    async with running_node() as node:
        session = session_of(node)
        for sql in DEFINITIONS:
            await run(session, sql)
        [stored] = await stored_rows(session.coordinator, codec.CATALOG_PREFIX)
        rows = [row for _, row in stored]
        for script in VARIANTS:
            await run_script(session, f"BEGIN; {script}")
            made = [change for change in session.catalog.changes if change.descriptor is not None]
            rows += [codec.encode_row(change.database_id, change.descriptor) for change in made]
            await run(session, "ROLLBACK")
    assert len(rows) > len(stored) > 0
    for row in rows:
        assert row.startswith(b"5")
        assert codec.encode_row(*codec.decode_row(row)) == row
        assert codec.decode_row(row[1:]) == codec.decode_row(b"4" + row[1:]) == codec.decode_row(row)


async def test_the_former_version_of_an_extension_may_still_be_named() -> None:
    async with running_node() as node:
        session, version = session_of(node), "SELECT extversion FROM pg_extension WHERE extname = 'vector'"
        await run(session, "CREATE EXTENSION vector VERSION '0.5.1'")
        assert await run(session, version) == [("0.5.1",)]
        await run(session, "ALTER EXTENSION vector UPDATE")
        assert await run(session, version) == [("0.8.1",)]
