"""Applies committed membership changes.

A change takes effect on each node when that node applies it. Only one change is in progress at a time.

Source: thesis chapter 4; etcd-io/raft.
"""

from __future__ import annotations

from shardforge.raft import confchange, leader, replication
from shardforge.raft.confchange import Configuration
from shardforge.raft.messages import NO_NODE, ConfState, Entry, EntryKind
from shardforge.raft.state import Raft, Role


def apply_conf_change(raft: Raft, entry: Entry) -> ConfState:
    """Apply a change and return the membership. Raises ConfChangeError if the change is not valid.

    The entry is ignored if a snapshot installed a later membership while the entry was waiting to be applied.
    """
    if entry.index > raft.conf_index:
        change = confchange.decode_conf_change(entry.data)
        configuration = confchange.apply(raft.tracker.configuration, change)
        raft.conf_index = entry.index
        _switch_to(raft, configuration)
    return raft.tracker.configuration.conf_state()


def _switch_to(raft: Raft, configuration: Configuration) -> None:
    raft.tracker.switch_to(configuration, raft.log.last_index)
    if raft.role is not Role.LEADER:
        return
    own = raft.tracker.progress.get(raft.id)
    if own is None or own.is_learner:
        if raft.config.step_down_on_removal:
            raft.become_follower(raft.term, NO_NODE)
        return
    if replication.advance_commit(raft):
        replication.release_pending_reads(raft)
        replication.broadcast_append(raft)
    else:
        replication.broadcast_append(raft, even_empty=False)
    if raft.transferee not in configuration.voters:
        raft.transferee = NO_NODE


def applied_to(raft: Raft, index: int, size: int) -> None:
    """Record that everything up to `index` is applied, and leave a joint configuration if that is now due."""
    log = raft.log
    log.applied_to(max(log.applied, index), size)
    configuration = raft.tracker.configuration
    if configuration.auto_leave and raft.role is Role.LEADER and raft.log.applied >= raft.pending_conf_index:
        # An empty change leaves the joint configuration. It is rejected during a leadership transfer. The new leader
        # then proposes it, or this node retries after applying a later entry.
        leader.propose(raft, EntryKind.CONF_CHANGE, [b""])
