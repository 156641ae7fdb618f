"""A decoder knows the catalog of each commit, and pays only for the definitions that have changed."""

from __future__ import annotations

import pytest

from shardforge.sql.catalog.sharing import journal
from shardforge.sql.replication import pgoutput
from shardforge.sql.session.session import Session
from tests.inprocess import run, run_script, running_node, session_of
from tests.unit.sql.replication.streams import CREATE
from tests.unit.sql.test_linear_statements import calls

CHANGES = "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"


async def inserted(session: Session) -> list[str]:
    """The rows that the slot has, each behind the name of its table."""
    names, found = {}, []
    for (data,) in await run(session, f"SELECT data FROM {CHANGES}"):
        message = bytes(pgoutput.DATA_HEADER) + data
        if data[:1] == b"R":
            names[data[1:5]] = pgoutput.read_relation(message).name
        elif data[:1] == b"I":
            found.append(" ".join([names[data[1:5]], *pgoutput.read_change(message).new]))
    return found


@pytest.mark.parametrize("slots", [256, 4], ids=["by the log", "beyond the log"])
async def test_rows_go_out_by_the_definitions_of_their_time(slots: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "SLOTS", slots)
    async with running_node() as node:
        session = session_of(node)
        await run_script(
            session,
            "CREATE TYPE mood AS ENUM ('old'); CREATE TABLE a (m mood); CREATE TABLE b (i int); CREATE SCHEMA s;"
            "CREATE TABLE root (i int) PARTITION BY LIST (i); CREATE TABLE leaf PARTITION OF root DEFAULT;"
            "CREATE PUBLICATION p FOR TABLE a, root, TABLES IN SCHEMA s WITH (publish_via_partition_root)",
        )
        await run(session, CREATE)
        for text in (
            "INSERT INTO a VALUES ('old'); INSERT INTO b VALUES (1); INSERT INTO root VALUES (2)",
            "ALTER TYPE mood RENAME VALUE 'old' TO 'new'",
            "ALTER TABLE a RENAME TO c; ALTER TABLE b RENAME TO a; ALTER TABLE root RENAME TO top",
            "INSERT INTO c VALUES ('new'); INSERT INTO leaf VALUES (3)",
            "ALTER TABLE a SET SCHEMA s",
            "ALTER TABLE top DETACH PARTITION leaf",
            "INSERT INTO s.a VALUES (4); INSERT INTO leaf VALUES (5)",
            "ALTER PUBLICATION p SET TABLE leaf",
            "INSERT INTO s.a VALUES (6); INSERT INTO leaf VALUES (7)",
            "DROP TABLE c, leaf; DROP TYPE mood; CREATE TYPE mood AS (i int)",
        ):
            await run_script(session, text)
        assert await inserted(session) == ["a old", "root 2", "c new", "top 3", "a 4", "leaf 7"]


async def test_decoding_after_ddl_costs_the_same_among_2_and_60_tables() -> None:
    work = []
    async with running_node() as node:
        session = session_of(node)
        await run_script(session, "CREATE TABLE t (i int); CREATE PUBLICATION p FOR TABLE t")
        await run(session, CREATE)
        for numbers in (range(1), range(1, 59)):
            await run_script(session, ";".join(f"CREATE TABLE other{number} (i int)" for number in numbers))
            await inserted(session)
            counts = []
            for _ in range(3):
                await run_script(session, "ALTER TABLE t RENAME i TO j; ALTER TABLE t RENAME j TO i")
                await run(session, "INSERT INTO t VALUES (1)")
                counts.append(await calls(run(session, f"SELECT count(*) FROM {CHANGES}"), "shardforge.sql"))
            work.append(min(counts))
    assert work[1] <= work[0] + 25
