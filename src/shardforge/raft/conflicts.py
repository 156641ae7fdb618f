"""Detects a leader whose log contradicts a locally committed entry. PURE.

Raft rules this out as long as no voter loses what it has persisted. A disk that is rolled back to an earlier state
breaks that assumption (docs/internals/rollbacks.md). Each check relies only on leader completeness, so a crash or a
delay cannot cause a false alarm.
"""

from __future__ import annotations

from shardforge.errors import ConsensusError
from shardforge.raft.log import RaftLog
from shardforge.raft.messages import Message


class ConflictError(ConsensusError):
    """Two replicas of a group have different histories, so one of them lacks commits."""

    default_sqlstate = "XX001"


def check_append(log: RaftLog, message: Message) -> None:
    """Check an append that the log did not accept against the committed entries. Raises ConflictError."""
    check_entry(log, message.sender, message.index, message.log_term)
    for entry in message.entries:
        if entry.index > log.committed:
            break
        check_entry(log, message.sender, entry.index, entry.term)


def check_entry(log: RaftLog, leader: int, index: int, term: int) -> None:
    """Raise ConflictError if the leader's entry at `index` with `term` contradicts the locally committed entries."""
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


def beyond_log_error(follower: int, index: int) -> ConflictError:
    """Build the error for a follower that has committed entries beyond the end of its leader's log."""
    return ConflictError(
        f"node {follower} has committed entry {index}, which its leader lacks: a voter's disk went back in time"
    )
