"""Defines when the members of an idle group sleep (quiesce) and how they wake up. PURE.

A sleeping member does not tick. Instead of heartbeats for each sleeping group, the hosts exchange a single node-level
heartbeat (a "beat") and its response (an "echo") per pair of nodes.

Invariant: a sleeping follower processes no message or tick until `wake_follower` has renewed its promise not to vote or
campaign, on which the leader's lease relies.
"""

from __future__ import annotations

from collections.abc import Collection

from shardforge.raft.messages import NO_NODE, Message, MessageKind
from shardforge.raft.progress import ProgressState
from shardforge.raft.state import HURRIES, Raft, Role


def is_caught_up(raft: Raft, node: int) -> bool:
    """Whether a leader has nothing to send to a member."""
    progress = raft.tracker.progress.get(node)
    return progress is not None and progress.state is ProgressState.REPLICATE and progress.match == raft.log.last_index


def has_quorum_without(raft: Raft, silent: Collection[int]) -> bool:
    """Whether the members that are not in `silent` form a quorum."""
    return raft.tracker.is_won({node: node not in silent for node in raft.tracker.progress})


def leader_may_sleep(raft: Raft, silent_before_us: int) -> bool:
    """Whether a leader has only heartbeats to send. Members silent since `silent_before_us` are allowed to lag."""
    if raft.role is not Role.LEADER or raft.log.applied != raft.log.last_index:
        return False
    if raft.transferee != NO_NODE or raft.lease_given_up or raft.tracker.configuration.outgoing:
        return False
    others = {node: progress for node, progress in raft.tracker.progress.items() if node != raft.id}
    if any(progress.state is ProgressState.SNAPSHOT for progress in others.values()):
        return False
    silent = {node for node, progress in others.items() if progress.lease_from < silent_before_us}
    return has_quorum_without(raft, silent) and all(node in silent or is_caught_up(raft, node) for node in others)


def follower_may_sleep(raft: Raft, lead: int, term: int, index: int) -> bool:
    """Whether this node follows `lead` in `term` and has applied the leader's whole log, which ends at `index`."""
    follows = raft.role is Role.FOLLOWER and raft.lead == lead and raft.term == term
    return follows and 0 < index == raft.log.applied == raft.log.last_index


def disturbs(raft: Raft, message: Message) -> bool:
    """Whether a message wakes a sleeping member.

    Every message does, except a heartbeat response of the current term from a caught-up follower to its leader.
    Responses to the leader's last heartbeats arrive after it has gone to sleep.
    """
    is_heartbeat_response = raft.role is Role.LEADER and message.kind is MessageKind.HEARTBEAT_RESPONSE
    return not (is_heartbeat_response and message.term == raft.term and is_caught_up(raft, message.sender))


def wake_leader(raft: Raft) -> None:
    """Send heartbeats at the next tick, and step down unless a quorum responds within an election timeout."""
    raft.heartbeat_elapsed, raft.election_elapsed = raft.config.heartbeat_ticks, 0
    for node, progress in raft.tracker.progress.items():
        progress.recently_active = node == raft.id


def wake_follower(raft: Raft, heard_us: int, silent_ticks: int) -> None:
    """Resume as if the last node-level beat had been a heartbeat of this group."""
    raft.promised_until_us = max(raft.promised_until_us, heard_us + raft.config.election_timeout_us)
    raft.election_elapsed, raft.hurries = silent_ticks, 0
    # A candidate may have woken this node, which should not immediately campaign against it.
    raft.randomized_election_ticks = max(raft.randomized_election_ticks, silent_ticks + 2 * raft.hurry_ticks)


def campaign_rank(raft: Raft, group: int) -> int:
    """The number of voters that campaign before this one if the leader is lost. The order rotates by group."""
    candidates = sorted(voter for voter in raft.tracker.configuration.voters if voter != raft.lead)
    return (candidates.index(raft.id) + group) % len(candidates) if raft.id in candidates else len(candidates)


def schedule_ranked_campaign(raft: Raft, group: int) -> None:
    """Schedule an early campaign because the leader seems lost, delayed according to `campaign_rank`.

    The logs of a sleeping group are equal, so campaigning in a fixed order avoids split votes.
    """
    # Set the number of early campaigns to try, and the ticks until the first one.
    raft.hurries, raft.stands_in = HURRIES, 1 + raft.hurry_ticks * campaign_rank(raft, group)
