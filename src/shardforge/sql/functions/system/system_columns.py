"""Transactions' numbers, and comparisons of what system columns hold.

Source: PostgreSQL 15, src/backend/utils/adt/{xid8funcs,tid,xid}.c.
"""

from __future__ import annotations

import operator
from typing import Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements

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
    """The number of the transaction that the statement is in. As in PostgreSQL, it is drawn when it is first needed."""
    session = context.session
    if session.numbered_us != context.transaction_us:
        session.number = transaction_number(session.unique_us(), session.process_id)
        session.numbered_us = context.transaction_us
    return int(session.number)


@implements("pg_current_xact_id_if_assigned", context=True)
def current_transaction_if_assigned(context: EvalContext) -> int | None:
    """The transaction's number if it has written, locked a row or been asked for its number; else NULL."""
    session = context.session
    transaction = session.open_transaction
    wrote = transaction is not None and (transaction.has_written or len(transaction.locks) > 0)
    return current_transaction(context) if wrote or session.numbered_us == context.transaction_us else None


implements("xid_age", "mxid_age")(lambda xid: 0)
implements("xideqint4")(operator.eq)
implements("xidneqint4")(operator.ne)
for _name in ("eq", "ne", "lt", "le", "gt", "ge"):
    implements(f"tid{_name}")(getattr(operator, _name))
implements("tidlarger")(max)
implements("tidsmaller")(min)
implements("bttidcmp")(lambda one, other: (one > other) - (one < other))
