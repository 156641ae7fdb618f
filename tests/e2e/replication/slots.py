"""A consumer of a logical slot, which gives whole transactions of `pgoutput`."""

from __future__ import annotations

import select
import struct

import psycopg2
import psycopg2.extras

SILENCE_SECONDS_MAX = 60

Change = tuple[str, ...]
"""I or U, and then the new row's values."""


class SlotReader:
    """One connection. Its methods raise `psycopg2.Error` when that has ended."""

    def __init__(self, dsn: str, slot: str, publication: str) -> None:
        self._connection = psycopg2.connect(dsn, connection_factory=psycopg2.extras.LogicalReplicationConnection)
        self._cursor = self._connection.cursor()
        self._options = {"proto_version": "1", "publication_names": publication}
        self._slot = slot
        self._position = 0

    def __enter__(self) -> SlotReader:
        self._cursor.start_replication(self._slot, options=self._options)
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def transaction(self) -> list[Change]:
        """The inserts and updates of the next transaction."""
        changes = []
        while True:
            message = self._cursor.read_message()
            if message is None:
                assert select.select([self._cursor], [], [], SILENCE_SECONDS_MAX)[0], "the slot sends nothing"
            elif message.payload[:1] in b"IU":
                changes.append(_change(message.payload))
            elif message.payload[:1] == b"C":
                self._position = message.data_start
                return changes

    def confirm(self) -> None:
        """Let the slot forget the transactions that were given."""
        self._cursor.send_feedback(flush_lsn=self._position, force=True)


def _change(payload: bytes) -> Change:
    kind, _, part, count = struct.unpack_from(">cIcH", payload)
    assert part == b"N", "no key is changed"
    values, at = [], 8
    for _ in range(count):
        form, length = struct.unpack_from(">cI", payload, at)
        assert form == b"t", "no value is NULL"
        values.append(payload[at + 5 : at + 5 + length].decode())
        at += 5 + length
    return (kind.decode(), *values)
