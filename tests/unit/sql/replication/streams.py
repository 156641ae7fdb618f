"""A bare consumer of a slot, which confirms only what a test tells it to."""

from __future__ import annotations

from contextlib import closing
from typing import NamedTuple

from shardforge.adapters.upstreams import LibpqUpstreams
from shardforge.sql.replication import pgoutput
from tests.unit.sql.replication.mirrors import eventually

CREATE = "SELECT pg_create_logical_replication_slot('s', 'pgoutput')"


class Sent(NamedTuple):
    """A transaction: its end, and the position and the message of each of its rows."""

    end: int
    rows: list[tuple[int, bytes]]

    @property
    def positions(self):
        return [position for position, _ in self.rows]

    @property
    def changes(self):
        return [pgoutput.read_change(bytes(pgoutput.DATA_HEADER) + message) for _, message in self.rows]


async def replicating(port, user="shardforge", options=""):
    connection = f"host=127.0.0.1 port={port} user={user} dbname=shardforge options='{options}'"
    return closing(await LibpqUpstreams().connect(connection, ""))


def start(position=0, slot="s", publication="p"):
    options = f"proto_version '1', publication_names '{publication}'"
    return f"START_REPLICATION SLOT {slot} LOGICAL {pgoutput.lsn_text(position)} ({options})"


async def sent(port, client, *, confirm=0, **how):
    """All transactions so far, by a new stream. It confirms a position before it ends."""
    now = pgoutput.lsn_of(await client.fetchval("SELECT pg_current_wal_lsn()::text"))
    found, rows, reached = [], [], 0
    with await replicating(port) as consumer:
        await consumer.rows(start(**how))
        while reached < now:
            consumer.send(pgoutput.status(0, 0, 0, answer=True))
            for message in await consumer.receive(0.05):
                if message[0] == pgoutput.KEEPALIVE:
                    reached = pgoutput.read_keepalive(message)[0]
                elif message[pgoutput.DATA_HEADER] == pgoutput.COMMIT:
                    found.append(Sent(pgoutput.read_commit(message)[0], rows))
                    rows = []
                elif message[pgoutput.DATA_HEADER] in pgoutput.ROW_CHANGE_KINDS:
                    rows.append((pgoutput.read_data_header(message)[0], message[pgoutput.DATA_HEADER :]))
        consumer.send(pgoutput.status(confirm, confirm, 0, answer=False))
    await eventually(lambda: client.fetchval("SELECT bool_or(active) FROM pg_replication_slots"), False)
    return found
