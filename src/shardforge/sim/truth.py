"""Implements the simulator's checks that work on any tables, whichever workload created them.

They compare a copy of the database, such as a restored backup, with a dump of the original. They also verify
sequences, constraints and indexes, and look for stored rows that belong to no table.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from shardforge.errors import ConsensusError
from shardforge.ids import Timestamp
from shardforge.shard.state.descriptor import KEY_SPACE_START, META_START
from shardforge.sim.clients import rows_of, succeeds
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.ddl.integrity.findings import Finding
from shardforge.sql.session.background.integrity import IntegrityCheck
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap
from shardforge.txn.coordinator import Isolation

POLL_SECONDS = 0.1
_NUMBER_AT = {b"r": slice(1, 5), b"h": slice(3, 7)}
"""The position of the table number in a key, by the key's first byte.

Keys with a shard key are not listed, because there the position depends on the table definition.
"""
_NO_TABLE = 0xFFFFFFFF
VALUES_AHEAD = 1_000_000
"""No run draws this many values of a sequence. A stored value that is further ahead dates from before a setval."""

Dump = dict[str, list[str]]
"""The rows of each table as sorted strings, by table name."""


async def texts_of(session: Session, table: str) -> list[str]:
    """Return one table's rows as sorted strings."""
    return sorted(text for (text,) in await rows_of(session, f"SELECT whole::text FROM ONLY {table} whole"))


async def dump(session: Session) -> tuple[Timestamp, Dump]:
    """Dump the database at one timestamp. As in pg_dump, table locks keep the definitions from changing."""
    while True:
        await session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        names = sorted(table.name for table in session.catalog.tables() if not table.temporary_session)
        if await succeeds(session, f"LOCK {', '.join(names)} IN ACCESS SHARE MODE", "42P01"):
            break
        await session.execute("ROLLBACK")
    tables = {name: await texts_of(session, name) for name in names}
    timestamp = await session.transaction().read_timestamp()
    await session.execute("COMMIT")
    return timestamp, tables


async def differences(truth: Dump, session: Session) -> list[str]:
    """Describe how the tables of a copy differ from a dump."""
    return [
        f"a copy of {table} has {len(found)} rows for {len(rows)}, and differs in {sorted({*rows} ^ {*found})[:2]}"
        for table, rows in truth.items()
        if (found := await texts_of(session, table)) != rows
    ]


async def reissued_values(session: Session, only: str = "") -> list[str]:
    """Check that the sequences of a copy continue after the values in their columns. `only` selects one table.

    Requires: no client has drawn values in the copy, since they may come in any order from a cached sequence.
    """
    catalog, anomalies = session.catalog, []
    for table in catalog.tables():
        if table.temporary_session or only not in ("", table.name):
            continue
        for sequence in catalog.sequences_of(table):
            [column] = [one.name for one in table.columns if (table.id, one.id) == sequence.owned_by]
            [(first,)] = await rows_of(session, f"SELECT nextval('{sequence.name}')")
            ahead = f"SELECT {column} FROM {table.name} WHERE {column} BETWEEN {first} AND {first + VALUES_AHEAD}"
            if found := await rows_of(session, ahead):
                anomalies.append(f"a copy of {sequence.name} will repeat the value {found[0][0]}")
    return anomalies


def broken(findings: Iterable[Finding]) -> list[str]:
    """The violations among the findings of `cluster verify --constraints`."""
    return [str(finding) for finding in findings if finding.state == "broken"]


async def broken_constraints(session: Session) -> list[str]:
    """Check all constraints and indexes in a cluster. Raises 57P03 if a fault prevents one from being checked."""
    check = IntegrityCheck(session.instance)
    await check.run()
    if unchecked := [finding for finding in check.findings if finding.state == "unchecked"]:
        raise ConsensusError(str(unchecked[0]))
    return broken(check.findings)


async def leftovers(instance: Instance) -> list[str]:
    """Wait for dropped tables to be purged, then check that every stored row belongs to a table."""
    coordinator, catalog = instance.store.coordinator, instance.catalog
    while any(await stored_rows(coordinator, codec.DROPPED_PREFIX)):  # noqa: ASYNC110 - the controller sends no notification
        await asyncio.sleep(POLL_SECONDS)
    tables = [(table, table) for one in catalog.databases() for table in catalog.current(one.name).tables()]
    keys = Keys(tables, OidMap({}))
    orphaned = [key for key in await _stored_keys(instance) if keys.key(key) is None]
    return [f"{len(orphaned)} rows of no table are left, such as {orphaned[0].hex()}"] if orphaned else []


async def unreserved_numbers(session: Session) -> list[str]:
    """Check that no rows are stored under a table number that is still free. A new table would inherit them."""
    highest = max(map(_table_number, await _stored_keys(session.instance)), default=0)
    counter = await session.coordinator.read_latest(codec.OID_COUNTER)
    is_reserved = not highest or (counter is not None and highest < codec.decode_int(counter))
    return [] if is_reserved else [f"rows are stored under the number {highest}, which a new table can get"]


async def _stored_keys(instance: Instance) -> list[bytes]:
    reader = instance.store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        chunks = reader.scan(KEY_SPACE_START, META_START)
        return [key async for chunk in chunks for key, _ in chunk if _table_number(key) != _NO_TABLE]
    finally:
        await reader.rollback()


def _table_number(key: bytes) -> int:
    return int.from_bytes(key[_NUMBER_AT.get(key[:1], slice(0))])
