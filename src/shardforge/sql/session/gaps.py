"""Rows that damaged files have taken, in words: `shardforge.skip_damaged` reads past them and tells of each gap."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from shardforge.errors import DatabaseError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.constraints.basic import shown_key
from shardforge.sql.execute.dml.rowwriter import row_codec, stored_positions
from shardforge.sql.session.info.lock_view import table_finder
from shardforge.storage.past_damage import Gap, Row
from shardforge.txn.transaction import Transaction

if TYPE_CHECKING:
    from shardforge.sql.session.session import Session

NAME = "shardforge.skip_damaged"


def pass_over(session: Session, transaction: Transaction) -> None:
    """Have a transaction read past damaged files. The first one of a session tells of lost commits as well."""
    transaction.passes_gap = partial(tell, session)
    if not session.told_lost:
        session.told_lost = True
        tell_lost(session)


def tell(session: Session, gap: Gap) -> None:
    """Have the client told which rows are missing."""
    number = table_finder(session.catalog)(gap.start)
    table = next((table for table in session.catalog.tables() if table.id == number), None)
    if table is None:
        session.notice(
            "WARNING", "XX001", "some index entries could not be read", detail=f"From key {gap.start.hex()}."
        )
        return
    limits = [
        f"{word} {_shown(session, table, row)}"
        for word, row in (("after", gap.before), ("before", gap.after))
        if row is not None and row[0][: len(gap.start) // 2] == gap.start[: len(gap.start) // 2]
    ]
    placed = ""
    if gap.start[:1] == b"h":
        placed = f" in hash bucket {int.from_bytes(gap.start[1:3])}"
    where = " and ".join(limits) if limits else "which ones is not known"
    session.notice("WARNING", "XX001", f'rows of table "{table.name}" could not be read{placed}: {where}')


def tell_lost(session: Session) -> None:
    """Have the client told of definitions and commits that are lost, and which rows of its database lack them."""
    lost = session.instance.catalog.lost
    for what in (*lost.get(0, ()), *lost.get(session.catalog.database.id, ())):
        session.notice("WARNING", "XX001", what)
    table_of = table_finder(session.catalog)
    tables: dict[int | None, Table] = {table.id: table for table in session.catalog.tables()}
    for shard, why in session.instance.store.coordinator.frozen.items():
        if not (why.commits and tables):
            continue
        session.notice("WARNING", "XX001", f"the log of shard {shard} lost {why.commits}")
        rows: dict[str, list[str]] = {}
        for key, value in why.writes:
            table = tables.get(table_of(key))
            if table is not None:
                with suppress(ValueError, IndexError, TypeError, DatabaseError):  # it is not quite what it was
                    shown = "a deleted one" if value is None else _shown(session, table, (key, value))
                    rows.setdefault(table.name, []).append(shown)
        for name, some in rows.items():
            session.notice("WARNING", "XX001", f'rows of table "{name}" lack changes that are lost: {", ".join(some)}')


def _shown(session: Session, table: Table, row: Row) -> str:
    positions = stored_positions(table)
    values = row_codec(table).decode(row[1])
    key = [part.column_id for part in table.indexes[0].columns]
    return shown_key(table, key, [values[positions[attnum]] for attnum in key], session.settings)
