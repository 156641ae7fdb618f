"""Derives the outcomes of commands that a replica has skipped, using a later state that another node has sent.

A repair skips entries when it replaces a corrupt engine by a newer one (`replica/repair.py`), but their proposers still
need the outcomes. Simply applying the commands again could give a different result. For example, a transaction's commit
record would already exist when its own command is applied. An outcome that cannot be derived from the state is UNKNOWN.

PURE.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.raft.messages import Entry, EntryKind
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import (
    Age,
    Applied,
    BeginMerge,
    Clear,
    Collect,
    Command,
    Commit,
    CommitEach,
    CommitRecord,
    Forget,
    Fragment,
    Miss,
    Outcome,
    Piece,
    Prepare,
    PrepareFile,
    Resolve,
    Run,
    Soil,
    Window,
    decode,
    decode_record,
)
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.storage import mvcc
from shardforge.storage.engine import Engine

_PLAIN: Final = (
    Commit,
    CommitEach,
    CommitRecord,
    Prepare,
    PrepareFile,
    Piece,
    Fragment,
    Resolve,
    Forget,
    Collect,
    Window,
    Clear,
    BeginMerge,
    Run,
    Miss,
    Age,
    Soil,
)


def changes_rows_only(entries: Sequence[Entry]) -> bool:
    """Whether none of the entries changes the shard's span, members or seal."""
    return all(entry.kind is EntryKind.NORMAL and all(map(_is_plain, _commands(entry))) for entry in entries)


def _commands(entry: Entry) -> Sequence[Command]:
    return decode(entry.data) if entry.data else ()


def _is_plain(command: Command) -> bool:
    return isinstance(command, _PLAIN) and (not isinstance(command, Run) or all(map(_is_plain, command.commands)))


def outcomes_of(state: Engine, reached: Applied, shard: ShardDescriptor, entry: Entry) -> Sequence[Outcome]:
    """Return the outcomes of an entry's commands. `state` is an unsealed shard's engine, applied up to `reached`."""
    application = Application(state, entry.term, shard=shard)
    return [_outcome(application, state, reached, command) for command in _commands(entry)]


def _outcome(application: Application, state: Engine, reached: Applied, command: Command) -> Outcome:
    if isinstance(command, BeginMerge):
        return Outcome.APPLIED if reached.merge_attempt == command.merge_attempt else Outcome.UNKNOWN
    if isinstance(command, Age):
        return Outcome.UNKNOWN
    if isinstance(command, Run):
        has_all = command.first + len(command.commands) - 1 <= reached.number
        return Outcome.APPLIED if has_all and reached.merge_attempt == command.merge_attempt else Outcome.UNKNOWN
    if not isinstance(command, CommitRecord):
        return application.apply(command)
    if application.apply(Commit(command.txn, command.timestamp, command.term, command.writes)) is Outcome.REFUSED:
        return Outcome.REFUSED
    data = mvcc.record(state, command.anchor, command.txn)
    if data is None:  # either rejected because the anchor is in another shard, or removed since
        return Outcome.UNKNOWN
    return Outcome.APPLIED if decode_record(data).timestamp == command.timestamp else Outcome.REFUSED
