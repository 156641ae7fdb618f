"""The calls that run a whole statement at a leader: a lone change, or a short query."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.messages import Answer, Call, TxnCall


class ChangeRow(TxnCall["ChangeAnswer"], frozen=True, tag=60):
    """A whole transaction: the leader locks a row, computes its change, and commits."""

    key: bytes
    change: Any
    """The SQL layer's description of the change. The leader passes it to its `Compute` hook."""
    confirmed: Sequence[TxnId]
    """Earlier changes whose answers the sender has got."""
    began_us: int | None = None
    """When its transaction began. None: the change must not wait for a lock."""
    timeout_ms: int = 0
    """Its `lock_timeout`. After the refusals 55P03 and 40P01, the change counts as declined."""


class FindReceipt(TxnCall["ChangeAnswer"], frozen=True, tag=61):
    """Asks the present leader of its key for the outcome of a `ChangeRow`. The change waits for no lock any more."""


class ChangeMade(Answer, frozen=True, tag=160):
    """Receipts store it, so it is a part of the data format too."""

    timestamp: Timestamp
    """That of its commit; 0 if there was nothing to write."""
    result: bytes


class ChangeDeclined(Answer, frozen=True, tag=161):
    """The change has had no effect, and never will have. Only `compute` gives a reason other than 0."""

    reason: int


ChangeAnswer = ChangeMade | ChangeDeclined
DECLINED: Final = ChangeDeclined(0)


class RunQuery(Call["QueryRows | ChangeDeclined"], frozen=True, tag=62):
    """Asks for the result of a short query over the newest rows with a prefix. It is declined as a change is."""

    prefix: bytes
    query: bytes


class QueryRows(Answer, frozen=True, tag=162):
    """The encoded rows, and for each table or index how many scans have read how many rows."""

    rows: Sequence[bytes]
    counts: Sequence[tuple[int, int, int]]
