"""The background work of the columnar copy looks at the tables that have changed, and not at all of them."""

from shardforge.sql.columnar import keeper
from shardforge.sql.columnar.known_tables import KnownTables
from tests.inprocess import MEMORY, run, running_node, session_of
from tests.peers import until


async def test_a_small_commit_among_many_tables_has_only_the_changed_one_looked_at(monkeypatch):
    asked, get = [], KnownTables.get

    def noted(tables, number):
        table = get(tables, number)
        asked.append(table and table.name)
        return table

    monkeypatch.setattr(KnownTables, "get", noted)
    monkeypatch.setattr(keeper, "TICK_SECONDS", 0.01)
    monkeypatch.setattr(keeper, "_ROW_BYTES_MIN", 0)
    monkeypatch.setattr(keeper, "_BYTES_A_COUNT", 100_000)
    async with running_node(MEMORY) as node:
        session = session_of(node)
        for number in range(20):
            await run(session, f"CREATE TABLE t{number} (id int PRIMARY KEY)")
        await until(lambda: len(set(asked)) == 20)
        asked.clear()
        for statement in ("INSERT INTO t1 VALUES (1)", "DROP TABLE t3", "INSERT INTO t2 VALUES (1)", "TRUNCATE t2"):
            await run(session, statement)
        await until(lambda: asked)
        assert asked == ["t2"]
