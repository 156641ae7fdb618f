"""The call that locks claims (`txn.claims`). It waits for the cluster's version 0.6."""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.ids import Timestamp
from shardforge.shard.calls.messages import Answer, TxnCall


class LockClaims(TxnCall["ClaimsLocked"], frozen=True, tag=29):
    """Shares guards, locks claims under them, and lists those of other transactions. It waits for nobody."""

    step: int
    guards: Sequence[tuple[bytes, Sequence[bytes]]]
    """Each guard with the keys of the new claims."""


class ClaimsLocked(Answer, frozen=True, tag=129):
    lock_epoch: Timestamp
    rivals: Sequence[Sequence[bytes] | None]
    """The others' claims under each guard. None: the guard cannot be shared now, and nothing was locked under it."""
