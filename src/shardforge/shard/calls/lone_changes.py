"""Defines the calls that run a whole statement at a leader: a lone change or a short query.

A *lone change* is a single-row write that is a transaction by itself, such as an autocommit UPDATE by primary key.
Running it at the leader takes one round trip instead of separate calls to lock and to commit. The leader stores the
outcome (a *receipt*) until the sender confirms that the response has arrived, so a lost response can be recovered.

A leader may *decline* either call. The call then has no effect, and the sender runs the statement as a normal
transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.messages import Answer, Call, TxnCall


class ChangeRow(TxnCall["ChangeAnswer"], frozen=True, tag=60):
    """Runs a whole transaction: the leader locks a row, computes its change, and commits."""

    key: bytes
    change: Any
    """The SQL layer's description of the change. The leader passes it to its `Compute` hook."""
    confirmed: Sequence[TxnId]
    """Earlier changes whose responses the sender has received."""
    began_us: int | None = None
    """The transaction's start time, or None if the change must not wait for a lock."""
    timeout_ms: int = 0
    """The session's `lock_timeout`. A change that fails with 55P03 or 40P01 is recorded as declined."""


class FindReceipt(TxnCall["ChangeAnswer"], frozen=True, tag=61):
    """Asks the key's current leader for the outcome of a `ChangeRow`, and cancels any lock wait of that change."""


class ChangeMade(Answer, frozen=True, tag=160):
    """The result of a successful change. Receipts store it, so it is also part of the on-disk format."""

    timestamp: Timestamp
    """The commit timestamp, or 0 if there was nothing to write."""
    result: bytes


class ChangeDeclined(Answer, frozen=True, tag=161):
    """The change had no effect and never will. Only the `compute` hook returns a nonzero reason."""

    reason: int


ChangeAnswer = ChangeMade | ChangeDeclined
DECLINED: Final = ChangeDeclined(0)


class RunQuery(Call["QueryRows | ChangeDeclined"], frozen=True, tag=62):
    """Runs a short query over the newest rows with a key prefix. The leader may decline it, like a change."""

    prefix: bytes
    query: bytes


class QueryRows(Answer, frozen=True, tag=162):
    """The encoded rows, and the number of scans and of rows read for each table or index."""

    rows: Sequence[bytes]
    counts: Sequence[tuple[int, int, int]]
    hints: Sequence[tuple[bytes, bytes]] = ()
    """The name and the tenant of each row with an extended key that the query has read."""
