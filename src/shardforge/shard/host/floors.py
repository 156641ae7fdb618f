"""Makes a replica keep the promises that its disk may have forgotten (docs/internals/identity.md). PURE.

A copy of a disk lacks the votes and the entries that the original has given and acknowledged since. A *floor* is the
most that these can have been, by the account of the other voters. A replica that has caught up is above its floor, and
the floor then changes nothing.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.raft.messages import NO_NODE, Message, MessageKind
from shardforge.raft.state import Raft

_REQUESTS: Final = frozenset((MessageKind.VOTE, MessageKind.PRE_VOTE))
_ANSWERS: Final = frozenset((MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE))


class Floor(NamedTuple):
    """The last term in which a replica may have voted, and the last entry that it may have acknowledged."""

    term: int
    log_term: int
    log_index: int


def raise_term(raft: Raft, floor: Floor) -> None:
    """Raise a replica's term to its floor's, with the vote spent."""
    if raft.term < floor.term:
        raft.become_follower(floor.term, NO_NODE)
    if raft.term == floor.term and raft.vote == NO_NODE:
        raft.vote = raft.id


def admit(raft: Raft, floor: Floor, message: Message) -> bool:
    """Return whether a replica may take a message. It supports no log that ends below the floor, not even its own."""
    raise_term(raft, floor)
    if message.kind in _REQUESTS:
        return (message.log_term, message.index) >= (floor.log_term, floor.log_index)
    return message.kind not in _ANSWERS or message.reject or has_reached(raft, floor)


def has_reached(raft: Raft, floor: Floor) -> bool:
    """Whether a replica's log has everything that it may have helped to commit."""
    return (raft.log.last_term, raft.log.last_index) >= (floor.log_term, floor.log_index)


def renew_promise(raft: Raft, now_us: int) -> None:
    """Refuse all votes for a while, as after a start. A leader's lease may rest on a promise of the original disk."""
    if not raft.is_alone:
        raft.promised_until_us = raft.surroundings.assume_promise(now_us + raft.config.election_timeout_us)
