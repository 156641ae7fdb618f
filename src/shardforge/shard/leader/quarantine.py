"""Lists the calls that a quarantined leader still serves. All others fail with XX001.

A replica is quarantined if it may silently return wrong rows (`shard/host/quarantine.py`). Rejecting calls is enough to
hide those rows, because every read, lock, commit, feed and backup needs a call to the leader, or else passes the same
check in `Leader.may_read`. A new call type is rejected by default, until it is listed here.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, ShardId
from shardforge.shard.calls.commits import Finish, ForgetRecords, Inquire, ListPending, Settle, UndoPrewrite
from shardforge.shard.calls.locks import Unlock
from shardforge.shard.calls.lone_changes import FindReceipt
from shardforge.shard.calls.messages import Handled, Handler
from shardforge.shard.calls.reads import ScanPastDamage, ScanSpans
from shardforge.shard.calls.stored import AskTally, Describe, LandmarksIn, Measure

_ENDINGS: Final = (Finish, ForgetRecords, Inquire, ListPending, Settle, UndoPrewrite, Unlock, FindReceipt)
"""The calls that end transactions or report their outcomes. Without them, other shards would wait forever."""
_ESTIMATES: Final = (Describe, Measure, AskTally, LandmarksIn)
ANSWERED: Final = frozenset[type]((*_ENDINGS, *_ESTIMATES, ScanPastDamage))


def refusal(shard: ShardId, reason: str, *, is_own: bool = True) -> StorageError:
    """Return the error for a quarantined shard. If `is_own` is false, the quarantine comes from the meta shard."""
    return StorageError(
        f"shard {shard} is quarantined, because its rows may be wrong: {reason}",
        "XX001",
        hint="Restore a backup, save what is left with `shardforge salvage`,"
        f" or continue with it: shardforge shard accept-loss --shard {shard if is_own else META_SHARD}",
    )


def restricted(
    handlers: Mapping[type, Handler[Any]], shard: ShardId, reason: str, *, is_own: bool
) -> dict[type, Handler[Any]]:
    """Return the handlers of a quarantined leader, which reject every call that is not allowed here."""

    def refuse(leader: object, call: object) -> Handled[Any]:
        if isinstance(call, ScanSpans) and call.is_salvage:
            return handlers[ScanSpans](leader, call)
        raise refusal(shard, reason, is_own=is_own)

    return {kind: handler if kind in ANSWERED else refuse for kind, handler in handlers.items()}
