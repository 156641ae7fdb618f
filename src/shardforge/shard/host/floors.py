"""Keeps a replica from contradicting Raft votes and acknowledgements that its disk may have lost.

A node that starts from a copied or rolled-back disk has forgotten the votes that it cast, and the entries that it
acknowledged, after the copy was made. It could vote twice in a term, or help to elect a leader that lacks committed
entries. A *floor* is an upper bound on the forgotten terms and entries, derived from the state of the other voters. The
host passes incoming Raft messages through `admit`, which treats the replica as if it had reached its floor. Once the
replica has caught up beyond its floor, the floor has no effect. See docs/internals/identity.md.

PURE.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.raft.messages import NO_NODE, Message, MessageKind
from shardforge.raft.state import Raft

_VOTE_REQUESTS: Final = frozenset((MessageKind.VOTE, MessageKind.PRE_VOTE))
_VOTE_RESPONSES: Final = frozenset((MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE))


class Floor(NamedTuple):
    """The last term in which a replica may have voted, and the last entry that it may have acknowledged."""

    term: int
    log_term: int
    log_index: int


def raise_term(raft: Raft, floor: Floor) -> None:
    """Raise a replica's term to the floor's term, and mark its vote in that term as used."""
    if raft.term < floor.term:
        raft.become_follower(floor.term, NO_NODE)
    if raft.term == floor.term and raft.vote == NO_NODE:
        raft.vote = raft.id


def admit(raft: Raft, floor: Floor, message: Message) -> bool:
    """Return whether a replica may process a message, after raising its term to the floor.

    The replica ignores vote requests from candidates whose logs end below the floor. While its own log ends below the
    floor, it also ignores votes granted to it.
    """
    raise_term(raft, floor)
    if message.kind in _VOTE_REQUESTS:
        return (message.log_term, message.index) >= (floor.log_term, floor.log_index)
    return message.kind not in _VOTE_RESPONSES or message.reject or has_reached(raft, floor)


def has_reached(raft: Raft, floor: Floor) -> bool:
    """Whether a replica's log contains every entry that it may have helped to commit."""
    return (raft.log.last_term, raft.log.last_index) >= (floor.log_term, floor.log_index)


def renew_promise(raft: Raft, now_us: int) -> None:
    """Refuse to vote for an election timeout, as after a restart.

    A leader's lease may depend on a promise not to vote that was made by the node with the original disk.
    """
    if not raft.is_alone:
        raft.promised_until_us = raft.surroundings.assume_promise(now_us + raft.config.election_timeout_us)
