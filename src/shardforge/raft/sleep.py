"""The rules by which the members of an idle group stop ticking, and begin again. PURE.

Their host exchanges one beat and one echo between two nodes, in place of the heartbeats of all sleeping groups.
Invariant: a sleeping follower takes no message and no tick before `wake_follower` has renewed its promise.
"""

from __future__ import annotations

from collections.abc import Collection

from shardforge.raft.messages import NO_NODE, Message, MessageKind
from shardforge.raft.progress import ProgressState
from shardforge.raft.state import HURRIES, Raft, Role


def is_caught_up(raft: Raft, node: int) -> bool:
    """Whether a leader has nothing to send to a member."""
    known = raft.tracker.progress.get(node)
    return known is not None and known.state is ProgressState.REPLICATE and known.match == raft.log.last_index


def has_quorum_without(raft: Raft, silent: Collection[int]) -> bool:
    """Whether the other members are a quorum."""
    return raft.tracker.is_won({node: node not in silent for node in raft.tracker.progress})


def leader_may_sleep(raft: Raft, silent_before_us: int) -> bool:
    """Whether a leader has only heartbeats to send. A member that has answered nothing since that time may lag."""
    if raft.role is not Role.LEADER or raft.log.applied != raft.log.last_index:
        return False
    if raft.transferee != NO_NODE or raft.lease_given_up or raft.tracker.configuration.outgoing:
        return False
    others = {node: known for node, known in raft.tracker.progress.items() if node != raft.id}
    if any(known.state is ProgressState.SNAPSHOT for known in others.values()):
        return False
    silent = {node for node, known in others.items() if known.lease_from < silent_before_us}
    return has_quorum_without(raft, silent) and all(node in silent or is_caught_up(raft, node) for node in others)


def follower_may_sleep(raft: Raft, lead: int, term: int, index: int) -> bool:
    """Whether it follows that leader in that term, and has applied the leader's whole log, which ends at `index`."""
    follows = raft.role is Role.FOLLOWER and raft.lead == lead and raft.term == term
    return follows and 0 < index == raft.log.applied == raft.log.last_index


def disturbs(raft: Raft, message: Message) -> bool:
    """Whether a message wakes a member. The answers to a leader's last heartbeats arrive in its sleep."""
    is_answer = raft.role is Role.LEADER and message.kind is MessageKind.HEARTBEAT_RESPONSE
    return not (is_answer and message.term == raft.term and is_caught_up(raft, message.sender))


def wake_leader(raft: Raft) -> None:
    """Send heartbeats at the next tick, and step down unless a quorum answers within an election timeout."""
    raft.heartbeat_elapsed, raft.election_elapsed = raft.config.heartbeat_ticks, 0
    for node, known in raft.tracker.progress.items():
        known.recently_active = node == raft.id


def wake_follower(raft: Raft, heard_us: int, silent_ticks: int) -> None:
    """Go on as if the last beat had been a heartbeat of this group."""
    raft.promised_until_us = max(raft.promised_until_us, heard_us + raft.config.election_timeout_us)
    raft.election_elapsed, raft.hurries = silent_ticks, 0
    # It may have been woken by a candidate, against which it should not stand at once.
    raft.randomized_election_ticks = max(raft.randomized_election_ticks, silent_ticks + 2 * raft.hurry_ticks)


def place_in_line(raft: Raft, group: int) -> int:
    """How many voters stand before this one when the leader is lost. The first differs from group to group."""
    heirs = sorted(voter for voter in raft.tracker.configuration.voters if voter != raft.lead)
    return (heirs.index(raft.id) + group) % len(heirs) if raft.id in heirs else len(heirs)


def stand_in_line(raft: Raft, group: int) -> None:
    """Suspect the leader. The logs of a sleeping group are equal, so a fixed order can prevent split votes."""
    raft.hurries, raft.stands_in = HURRIES, 1 + raft.hurry_ticks * place_in_line(raft, group)
