"""pg_class.reloptions declares a table's layout as it is now, in a form that CREATE TABLE accepts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shardforge.node import Node
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal
from shardforge.sql.ddl.tables import alter_options
from shardforge.sql.session.session import Session
from shardforge.sql.stored.layouts import shard_key_names, shard_key_text
from tests.beside_writers import described, indexes_agree
from tests.inprocess import run, run_script

NAMES = ("org", "Org Id", "a,b", " padded ", '"quoted"', '"', 'in"side', '","', "it's", "a=b", "line\nbreak", "\\")


async def reloptions(session: Session, name: str) -> list[str]:
    rows = await run(session, f"SELECT unnest(reloptions) FROM pg_class WHERE oid = '{name}'::regclass")
    return [option for (option,) in rows]


def test_any_column_names_survive_as_a_list() -> None:
    for first in NAMES:
        for second in NAMES:
            assert shard_key_names(shard_key_text([first, second])) == [first, second]


@pytest.mark.parametrize(
    ("text", "names"),
    [("a, B ,c d", ["a", "B", "c d"]), (' "a" , "b""c"', ["a", 'b"c']), ('"open, a', ['"open', "a"]), ("", [""])],
)
def test_quotes_are_optional(text: str, names: list[str]) -> None:
    assert shard_key_names(text) == names


async def test_the_shard_key_follows_a_renamed_column(session: Session) -> None:
    await run(session, "CREATE TABLE t (id int, k int) WITH (shard_key = 'k, id', fillfactor = 70)")
    for old, new in zip(("k", *NAMES), NAMES, strict=False):
        await run(session, f"ALTER TABLE t RENAME {quote_identifier(old)} TO {quote_identifier(new)}")
        option, other = await reloptions(session, "t")
        assert other == "fillfactor=70"
        value = quote_literal(option.removeprefix("shard_key="))
        await run(session, f"CREATE TABLE restored (LIKE t) WITH (shard_key = {value})")
        assert (await described(session, "restored")).sharding.shard_key == (2, 1)
        await run(session, "DROP TABLE restored")


async def test_a_column_that_takes_the_old_name_does_not_become_the_shard_key(session: Session) -> None:
    await run_script(
        session,
        """CREATE TABLE t (k int, other int) WITH (shard_key = 'k');
        ALTER TABLE t RENAME k TO org; ALTER TABLE t RENAME other TO k;
        ALTER TABLE t SET (fillfactor = 70); ALTER TABLE t RESET (sharding)""",
    )
    assert await reloptions(session, "t") == ["shard_key=org", "fillfactor=70"]
    assert (await described(session)).sharding.shard_key == (1,)
    await run(session, "ALTER TABLE t RESET (shard_key)")
    assert await reloptions(session, "t") == ["fillfactor=70"]
    assert (await described(session)).sharding.kind == "range"


@pytest.mark.parametrize("change", ["RESET (shard_key)", "SET (sharding = 'hash')", "SET (shard_key = 'v')"])
async def test_a_former_shard_key_can_be_dropped(node: Node, session: Session, change: str) -> None:
    await run_script(
        session,
        """CREATE TABLE t (k int, j text, v int UNIQUE) WITH (shard_key = 'k, j');
        INSERT INTO t VALUES (NULL, 'a', 1), (7, NULL, 2), (8, 'b', 3)""",
    )
    with pytest.MonkeyPatch.context() as earlier_release:  # it left the columns in the row key
        earlier_release.setattr(alter_options, "with_sharding", lambda ddl, table, new: replace(table, sharding=new))
        await run(session, f"ALTER TABLE t {change}")
    await run(session, "ALTER TABLE t DROP k, DROP j")
    await run_script(session, "INSERT INTO t VALUES (4); DELETE FROM t WHERE v = 1; UPDATE t SET v = 5 WHERE v = 2")
    assert await run(session, "TABLE t ORDER BY v") == [(3,), (4,), (5,)]
    await indexes_agree(node, session, "t")
