"""Functions for transaction IDs, and comparisons of the system column types xid and tid.

A transaction number is the full 64-bit ID (xid8), and an xid is its low 32 bits.

Source: PostgreSQL 15, src/backend/utils/adt/{xid8funcs,tid,xid}.c.
"""

from __future__ import annotations

import operator

from shardforge.errors import QueryError, unsupported
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.tid import Tid
from shardforge.txn.numbers.calls import Status
from shardforge.txn.numbers.counter import LEAST


def xid_of(number: int) -> int:
    """The xid of a transaction number: its low 32 bits."""
    return number & 0xFFFF_FFFF


@implements("pg_current_xact_id", context=True)
def current_transaction(context: EvalContext) -> int:
    """Return the current transaction's ID. As in PostgreSQL, it is allocated on first use."""
    return context.session.numbers.own()


@implements("pg_current_xact_id_if_assigned", context=True)
def current_transaction_if_assigned(context: EvalContext) -> int | None:
    """Return the transaction's ID if it has written, locked a row or already has an ID, and otherwise NULL."""
    transaction = context.session.open_transaction
    if transaction is None or not (transaction.number or transaction.has_written or transaction.row_locks.holds_any):
        return None
    return current_transaction(context)


@implements("pg_current_snapshot", context=True)
def current_snapshot(context: EvalContext) -> str:
    """Return the statement's snapshot, which identifies the transactions that had ended when it was taken."""
    return context.session.numbers.snapshot()


@implements("pg_xact_status", context=True)
def transaction_status(context: EvalContext, number: int) -> str | None:
    """Return a transaction's status, or NULL if that is no longer known. Raises: 22023."""
    number %= 2**64  # txid_status, the older name, takes a signed bigint
    if xid_of(number) < LEAST:
        return Status.COMMITTED.value if xid_of(number) else None
    status = context.session.numbers.status(number)
    if status is Status.FUTURE:
        raise QueryError(f"transaction ID {number} is in the future", "22023")
    return None if status is Status.FORGOTTEN else status.value


@implements("xid_age", context=True)
def age(context: EvalContext, xid: int) -> int:
    """Return the number of transaction IDs assigned since an xid.

    Catalog rows have xid 0. Its age is reported as 0, so that monitoring tools do not raise alerts.
    """
    if xid < LEAST:
        return 2**31 - 1 if xid else 0
    newest = context.session.numbers.newest()
    return xid_of(newest - xid + 2**31) - 2**31 if newest else 0


def _check_bound(low: Tid, high: Tid) -> None:
    """Reject comparing a row's ctid against an upper bound that was not read from a row. Raises: 0A000.

    Tools that copy a table in block ranges derive the last block from the table's size. Here, rows have ctids beyond
    that block and would be missed. A lower bound alone, as in paging with `ctid > $1 ORDER BY ctid`, misses no rows.
    """
    if low.key is not None and high.key is None:
        hint = "In ShardForge, a ctid is not a physical location. Split the table by primary key ranges instead."
        raise unsupported("a range of ctid with an upper bound", hint=hint)


@implements("tidlt")
def tid_less(low: Tid, high: Tid) -> bool:
    """`low < high`."""
    _check_bound(low, high)
    return low < high


@implements("tidle")
def tid_at_most(low: Tid, high: Tid) -> bool:
    """`low <= high`."""
    _check_bound(low, high)
    return not high < low


implements("mxid_age")(lambda xid: 0)
implements("xideqint4(xid,integer)")(lambda xid, number: xid == number % 2**32)
implements("xidneqint4(xid,integer)")(lambda xid, number: xid != number % 2**32)
implements("tideq")(operator.eq)
implements("tidne")(operator.ne)
implements("tidgt")(lambda high, low: tid_less(low, high))
implements("tidge")(lambda high, low: tid_at_most(low, high))
implements("tidlarger")(max)
implements("tidsmaller")(min)
implements("bttidcmp")(lambda one, other: (one > other) - (one < other))
