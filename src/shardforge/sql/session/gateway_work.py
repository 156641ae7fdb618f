"""What a gateway has run itself, and the leading node has not seen: for pg_stat_activity and the counters of tables."""

from __future__ import annotations

import msgspec

from shardforge.sql.session.process import Process


class Doing(msgspec.Struct, frozen=True, array_like=True):
    """A session's last statement. Times count from 1970."""

    state: str
    query: str
    transaction_us: int | None
    statement_us: int
    state_us: int


class GatewayWork(msgspec.Struct, frozen=True, array_like=True):
    """One node's."""

    sessions: dict[int, Doing] = {}
    """By process id, those whose last statement has run there."""
    counts: dict[int, tuple[int, int, int, int, int]] = {}
    """By oid, as `Counts.values` gives them."""


def doing_of(session: Process, characters_max: int | None = None) -> Doing:
    """The session's last statement, as its own node knows it."""
    in_transaction = session.in_block or session.open_transaction is not None
    began = session.transaction_us if in_transaction else None
    return Doing(session.state, session.query[:characters_max], began, session.statement_us, session.state_us)
