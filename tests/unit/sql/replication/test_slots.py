"""Slots and their limit, replication commands, exported snapshots, and what publications forbid."""

from __future__ import annotations

import asyncpg
import pytest

from shardforge.errors import NetworkError
from shardforge.ids import INFINITY
from shardforge.sql.replication import pgoutput, slots
from tests.pairs import pair
from tests.unit.sql.replication.mirrors import eventually, rows
from tests.unit.sql.replication.streams import CREATE, replicating, start

START = start()


async def sqlstate_of(work):
    with pytest.raises((NetworkError, asyncpg.PostgresError)) as caught:
        await work
    return caught.value.sqlstate


def test_a_message_of_a_consumer_is_a_status_or_feedback():
    status = pgoutput.status(7, 5, 0, answer=True)
    assert pgoutput.read_status(status) == (7, 5, 5, True)
    assert pgoutput.read_status(b"h" + bytes(24)) is None
    for wrong, words in ((status[:-1], "invalid standby status"), (b"x", 'message type "x"'), (b"", "message type")):
        with pytest.raises(NetworkError, match=words):
            pgoutput.read_status(wrong)


async def test_each_copy_data_of_a_replication_connection_is_one_message(both):
    client = await both.connect()
    await client.execute("CREATE PUBLICATION p")
    await client.execute(CREATE)
    with await replicating(both.port) as consumer:
        await consumer.rows(START)
        # The node shares this event loop, so it reads them together. Feedback was shorter before PostgreSQL 10.
        for message in (
            pgoutput.status(1, 0, 0, answer=False),
            b"h" + bytes(16),
            pgoutput.status(2, 0, 0, answer=False),
        ):
            consumer.send(message)
        await eventually(lambda: client.fetchval("SELECT write_lsn::text FROM pg_stat_replication"), "0/2")


@pytest.mark.parametrize(
    ("options", "first"), [("-cwal_sender_timeout=300", "SELECT"), ("", "SET wal_sender_timeout = 300")]
)
async def test_a_silent_consumer_is_ended_after_its_own_timeout(both, options, first):
    client = await both.connect()
    await client.execute("CREATE PUBLICATION p; SELECT pg_create_logical_replication_slot('never', 'pgoutput')")
    await client.execute(CREATE)
    with (
        await replicating(both.port, options="-cwal_sender_timeout=0") as patient,
        await replicating(both.port, options=options) as silent,
    ):
        await patient.rows(start(slot="never"))
        await silent.rows(first)
        await silent.rows(START)
        streaming = "(SELECT slot_name FROM pg_replication_slots WHERE active)"
        await eventually(lambda: rows(client, streaming), ["(never)"])


async def test_a_slot_that_falls_behind_is_warned_of_and_given_up(monkeypatch, caplog):
    monkeypatch.setattr(slots, "TICK_SECONDS", 0.05)
    async with pair() as both:
        client, holds = await both.connect(), both.node.instance.store.protected_timestamps
        await client.execute(f"CREATE PUBLICATION p; {CREATE}")
        assert await holds.oldest(INFINITY) < INFINITY
        await client.execute("ALTER SYSTEM SET replication.slot_keep_sec = 1")
        await eventually(lambda: client.fetchval("SELECT wal_status FROM pg_replication_slots"), "lost")
        assert await holds.oldest(INFINITY) == INFINITY
        assert "will be invalidated at 1 s" in caplog.text
        with await replicating(both.port) as consumer:
            assert await sqlstate_of(consumer.rows(START)) == "55000"


async def test_a_slot_does_not_fill_a_disk(monkeypatch):
    monkeypatch.setattr(slots, "TICK_SECONDS", 0.05)
    monkeypatch.setattr(slots, "GRACE_SECONDS", 0)
    async with pair() as both:
        client = await both.connect()
        await client.execute("SELECT lsn FROM pg_create_logical_replication_slot('s', 'pgoutput')")
        monkeypatch.setattr(both.node.host, "lacks_space", lambda: True)
        await eventually(lambda: client.fetchval("SELECT wal_status FROM pg_replication_slots"), "lost")


async def test_one_session_at_a_time_has_a_slot_and_a_temporary_one_ends_with_it(both):
    client = await both.connect()
    await client.execute(f"CREATE PUBLICATION p; {CREATE}")
    with await replicating(both.node.address[1]) as first, await replicating(both.port) as second:
        await first.rows("CREATE_REPLICATION_SLOT brief TEMPORARY LOGICAL pgoutput")
        await first.rows(START)
        assert await sqlstate_of(second.rows(START)) == "55006"
        assert await rows(client, "(SELECT slot_name, active FROM pg_replication_slots)") == ["(brief,t)", "(s,t)"]
        assert await client.fetchval("SELECT state FROM pg_stat_replication") == "streaming"
        first.close()
        await second.rows("DROP_REPLICATION_SLOT s WAIT")
        await eventually(lambda: rows(client, "pg_replication_slots"), [])


async def test_a_wrong_command_gets_its_error_and_the_connection_goes_on():
    wrong = {
        "CREATE_REPLICATION_SLOT s LOGICAL pgoutput": "42710",
        "CREATE_REPLICATION_SLOT t LOGICAL wal2json": "0A000",
        "CREATE_REPLICATION_SLOT electric_slot_default LOGICAL pgoutput": "0A000",
        "CREATE_REPLICATION_SLOT t PHYSICAL": "0A000",
        'CREATE_REPLICATION_SLOT "T" LOGICAL pgoutput': "42602",
        "CREATE_REPLICATION_SLOT t LOGICAL pgoutput (SNAPSHOT 'use')": "25001",
        "CREATE_REPLICATION_SLOT t LOGICAL pgoutput (": "42601",
        "DROP_REPLICATION_SLOT t": "42704",
        "BASE_BACKUP": "0A000",
        "START_REPLICATION 0/0": "0A000",
        START.replace("'1'", "'9'"): "0A000",
        START.replace("'p'", "'q'"): "42704",
        START.replace("0/0", "FFFFFFFF/0"): "22023",
    }
    async with pair() as both:
        client = await both.connect()
        await client.execute(f"CREATE ROLE ann LOGIN; CREATE PUBLICATION p; {CREATE}")
        with await replicating(both.port) as consumer:
            assert {command: await sqlstate_of(consumer.rows(command)) for command in wrong} == wrong
            assert (await consumer.rows("IDENTIFY_SYSTEM"))[0][3] == "shardforge"
        assert await rows(client, "(SELECT slot_name, active FROM pg_replication_slots)") == ["(s,f)"]
        with pytest.raises(NetworkError, match="replication role"):
            await replicating(both.port, "ann")
        assert await sqlstate_of(client.execute("SET ROLE ann; SELECT pg_drop_replication_slot('s')")) == "42501"


async def test_a_snapshot_is_shared_with_another_node_while_its_transaction_lasts(both):
    exporter, writer, reader = await both.connect_to_leader(), await both.connect(), await both.connect()
    await writer.execute("CREATE TABLE t AS SELECT 1 AS a")
    await exporter.execute("BEGIN")
    adopt = f"SET TRANSACTION SNAPSHOT '{await exporter.fetchval('SELECT pg_export_snapshot()')}'"
    await writer.execute("UPDATE t SET a = 2")
    await reader.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {adopt}")
    assert await rows(reader, "t") == ["(1)"]
    assert await sqlstate_of(reader.execute("UPDATE t SET a = 3")) == "40001"
    for before, sqlstate in (("", "0A000"), ("ISOLATION LEVEL SERIALIZABLE; TABLE t", "25001")):
        await reader.execute("ROLLBACK")
        assert await sqlstate_of(reader.execute(f"BEGIN {before}; {adopt}")) == sqlstate
    await reader.execute("ROLLBACK")
    await exporter.execute("COMMIT")
    assert await sqlstate_of(reader.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {adopt}")) == "22023"


async def test_a_publication_forbids_what_its_subscribers_could_not_follow(both):
    refused = {
        "UPDATE bare SET a = 1": "55000",
        "DELETE FROM parent": "55000",
        "UPDATE keyed SET b = 1": "42P10",
        "ALTER TABLE keyed DROP b": "2BP01",
        "ALTER TABLE keyed ALTER b TYPE bigint": "0A000",
        "ALTER TABLE keyed SET UNLOGGED": "55000",
        "ALTER PUBLICATION p ADD TABLE parent WHERE (a < random())": "0A000",
        "ALTER PUBLICATION p ADD TABLE bare": "42710",
        "ALTER PUBLICATION p ADD TABLE pg_class": "22023",
    }
    client = await both.connect()
    await client.execute(
        "CREATE TABLE parent (a int PRIMARY KEY); CREATE TABLE bare (a int REFERENCES parent ON DELETE CASCADE);"
        "CREATE TABLE keyed (a int PRIMARY KEY, b int); INSERT INTO parent VALUES (1); INSERT INTO bare VALUES (1);"
        "CREATE PUBLICATION p FOR TABLE bare, keyed WHERE (b > 0)"
    )
    assert {text: await sqlstate_of(client.execute(text)) for text in refused} == refused
    await client.execute("ALTER TABLE keyed DROP b CASCADE; DROP TABLE bare")
    assert await rows(client, "pg_publication_rel") == []


async def test_rights_are_checked_when_a_stream_starts_as_in_postgresql(both):
    client = await both.connect()
    await client.execute("CREATE ROLE bob LOGIN REPLICATION; CREATE TABLE t (v text); CREATE PUBLICATION p FOR TABLE t")
    await client.execute(CREATE)
    with await replicating(both.port, "bob") as running, await replicating(both.port, "bob") as idle:
        await running.rows(START)
        await client.execute("ALTER ROLE bob NOREPLICATION")
        assert await sqlstate_of(idle.rows(START)) == "42501"
        await client.execute("INSERT INTO t VALUES ('later')")
        while not any(b"later" in message for message in await running.receive(0.05)):
            pass
