"""Data directories of format 1 open whole: one that release 0.1.0 wrote, killed amid a transaction."""

import shutil
from pathlib import Path

import pytest

from shardforge.ids import ShardId
from shardforge.storage.layout import DataDirectory
from tests.golden.releases import FORMAT_1, check_answers, unpacked
from tests.inprocess import failure, run, run_text, running_node, session_of


async def test_every_row_is_there_and_can_be_changed(tmp_path: Path) -> None:
    config = unpacked(FORMAT_1, tmp_path)
    for start in range(2):
        async with running_node(config) as node:
            session = session_of(node)
            await check_answers(session, FORMAT_1)
            if start == 0:
                await run(session, "BEGIN")
                (drawn,) = await run(session, "SELECT nextval('shop.numbers') > (SELECT max(id) FROM shop.orders)")
                assert drawn == (True,)
                await run(session, "UPDATE kinds SET feeling = 'calm', numbers = numbers || 4 WHERE id = 1")
                await run(session, "INSERT INTO shop.orders (customer, amount) VALUES (1001, 7)")
                await run(session, "COMMIT")
                changed, _ = await run_text(session, "SELECT feeling, numbers FROM kinds WHERE id = 1")
                assert changed == [["calm", "{1,NULL,3,4}"]]
                await run(session, "DELETE FROM shop.orders WHERE customer = 1001")
                await run(session, "UPDATE kinds SET feeling = 'glad', numbers = '{1,NULL,3}' WHERE id = 1")


async def test_its_tables_are_dropped_with_exactly_their_dependents(tmp_path: Path) -> None:
    """Their row types have ordinary oids, and no array types."""
    async with running_node(unpacked(FORMAT_1, tmp_path)) as node:
        session = session_of(node)
        await run(session, "CREATE FUNCTION named(shop.customers) RETURNS text LANGUAGE sql AS 'SELECT $1.name'")
        assert await run(session, "SELECT FROM pg_depend WHERE pg_describe_object(classid, objid, 0) IS NULL") == []
        refused = await failure(session, "DROP TABLE shop.customers")
        assert "function named(shop.customers) depends on type shop.customers" in refused.detail
        await run(session, "ALTER TABLE shop.customers DROP CONSTRAINT customers_name_key")
        await run(session, "DROP TABLE shop.customers CASCADE")
        left = await run(session, "SELECT tablename FROM pg_tables WHERE schemaname = 'shop' ORDER BY 1")
        assert left == [("events",), ("orders",)]


async def test_a_comment_on_an_array_type_does_not_reach_the_row_type(tmp_path: Path) -> None:
    """The row type of this table has an odd oid, which later releases give only to array types."""
    async with running_node(unpacked(FORMAT_1, tmp_path)) as node:
        session = session_of(node)
        await run(session, "COMMENT ON TYPE shop.customers[] IS 'noted'")
        commented = "SELECT typname FROM pg_type WHERE obj_description(oid, 'pg_type') = 'noted'"
        assert await run(session, commented) == [("_customers",)]


@pytest.mark.parametrize("copied", [False, True])
def test_it_opens_again_after_its_small_files_were_checked(tmp_path: Path, copied: bool) -> None:
    """They have no checksums. `copied`: an earlier check has made copies that have none either."""
    data = Path(unpacked(FORMAT_1, tmp_path).cluster.data_directory)
    small = list(data.glob("cluster/*.toml"))
    for path in small if copied else ():
        shutil.copy(path, f"{path}.copy")
    for _ in range(2):
        directory = DataDirectory.open(data, node_id=1, cluster_name="shardforge")
        for _ in range(2):
            directory.check(ShardId(0))
        assert not directory.repaired
        directory.close()
    assert small
    assert all("checksum = " in Path(f"{path}.copy").read_text() for path in small)
