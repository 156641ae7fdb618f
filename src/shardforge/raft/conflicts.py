"""Detects a leader whose log contradicts an entry that is committed here. PURE.

Raft rules that out as long as no voter forgets what it has stored. A disk that goes back in time breaks this assumption
(docs/internals/rollbacks.md). Each check rests on leader completeness alone, so no crash or delay can make it fail.
"""

from __future__ import annotations

from shardforge.errors import ConsensusError
from shardforge.raft.log import RaftLog
from shardforge.raft.messages import Message


class ConflictError(ConsensusError):
    """Two replicas of a group have different histories, so one of them lacks commits."""

    default_sqlstate = "XX001"


def check_append(log: RaftLog, message: Message) -> None:
    """Check an append that the log does not take. Raises ConflictError."""
    check_entry(log, message.sender, message.index, message.log_term)
    for entry in message.entries:
        if entry.index > log.committed:
            break
        check_entry(log, message.sender, entry.index, entry.term)


def check_entry(log: RaftLog, leader: int, index: int, term: int) -> None:
    """Raise ConflictError if no log can have both this entry of the leader and the committed entries."""
    committed_term = log.term(log.committed)
    if not committed_term or not term:
        return
    if index > log.committed:
        fits = term >= committed_term
    else:
        own = log.term(index)
        fits = term == own if own else term <= committed_term
    if not fits:
        raise ConflictError(
            f"the log of node {leader} contradicts committed entry {min(index, log.committed)}:"
            " a voter's disk went back in time"
        )


def beyond_the_log(follower: int, index: int) -> ConflictError:
    """The error of a leader whose follower has committed more entries than the leader has."""
    return ConflictError(
        f"node {follower} has committed entry {index}, which its leader lacks: a voter's disk went back in time"
    )
