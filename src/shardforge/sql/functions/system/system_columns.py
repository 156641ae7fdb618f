"""Transactions' numbers, and comparisons of what system columns hold.

Source: PostgreSQL 15, src/backend/utils/adt/{xid8funcs,tid,xid}.c.
"""

from __future__ import annotations

import operator
from typing import Final

from shardforge.errors import unsupported
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import FunctionHost
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.tid import Tid

_SESSIONS: Final = 10
"""Bits of a transaction's number that tell sessions apart which began one in the same microsecond."""


def transaction_number(transaction_us: int, process_id: int) -> int:
    """A number that no other transaction has; a later one has a higher number."""
    return transaction_us << _SESSIONS | process_id & (1 << _SESSIONS) - 1


def xid_of(number: int) -> int:
    """The xid of a transaction number: its low 32 bits."""
    return number & 0xFFFF_FFFF


@implements("pg_current_xact_id", context=True)
def current_transaction(context: EvalContext) -> int:
    """The number of the transaction that the statement is in. As in PostgreSQL, it is allocated at its first use."""
    return numbered(context.session, context.transaction_us)


def numbered(session: FunctionHost, transaction_us: int) -> int:
    """The number of the session's transaction that began then. It gets one if it has none."""
    if session.numbered_us != transaction_us:
        session.number = transaction_number(session.unique_us(), session.process_id)
        session.numbered_us = transaction_us
    return session.number


@implements("pg_current_xact_id_if_assigned", context=True)
def current_transaction_if_assigned(context: EvalContext) -> int | None:
    """The transaction's number if it has written, locked a row or been asked for its number; else NULL."""
    session = context.session
    transaction = session.open_transaction
    wrote = transaction is not None and (transaction.has_written or transaction.row_locks.holds_any)
    return current_transaction(context) if wrote or session.numbered_us == context.transaction_us else None


def _check_bound(low: Tid, high: Tid) -> None:
    """Raises: 0A000 if a row's ctid is to be below a value that was not read from a row.

    Tools that copy a table by ranges of blocks take the last block from the table's size. Rows lie beyond that block
    here, and would be missed. A lower bound alone, as in paging by `ctid > $1 ORDER BY ctid`, leaves no row out.
    """
    if low.key is not None and high.key is None:
        hint = "A ctid is not a place in a file here. Divide the table by its primary key instead."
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


implements("xid_age", "mxid_age")(lambda xid: 0)
implements("xideqint4(xid,integer)")(lambda xid, number: xid == number % 2**32)
implements("xidneqint4(xid,integer)")(lambda xid, number: xid != number % 2**32)
implements("tideq")(operator.eq)
implements("tidne")(operator.ne)
implements("tidgt")(lambda high, low: tid_less(low, high))
implements("tidge")(lambda high, low: tid_at_most(low, high))
implements("tidlarger")(max)
implements("tidsmaller")(min)
implements("bttidcmp")(lambda one, other: (one > other) - (one < other))
