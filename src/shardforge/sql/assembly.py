"""Joins the sessions of one process to those of the others."""

from __future__ import annotations

from functools import partial

from shardforge.sql.replication.pauses import PAUSE
from shardforge.sql.replication.slots import SENDING, keep_slots
from shardforge.sql.session.cluster import activity, backends, lock_view, statements
from shardforge.sql.session.cluster.system_settings import RELOAD, keep_settings_current
from shardforge.sql.session.fastpath.routing.guests import Guests
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.shared.advisory_client import AdvisoryClient
from shardforge.sql.session.shared.notifications import ClusterChannels
from shardforge.sql.session.transaction.shared_snapshots import EXPORTER
from shardforge.sql.subscriptions.source import RECEIVING
from shardforge.txn.deadlock import DeadlockSearch
from shardforge.txn.store import Store


def share(instance: Instance, store: Store) -> None:
    """Call this before the instance's first session. It lasts until the instance ends."""
    membership = instance.membership = store.membership
    instance.channels = ClusterChannels(membership)
    instance.advisory = AdvisoryClient(store)
    instance.advisory.waits.transaction_of = instance.transaction_of
    instance.deadlocks = DeadlockSearch(store.coordinator, membership)
    _ = instance.spawn(instance.deadlocks.run())
    store.while_controller(partial(instance.advisory.control, store))
    keep_settings_current(instance, membership)
    store.while_controller(partial(keep_slots, instance))
    guests, leaders = Guests(instance), store.services.leaders
    leaders.compute, leaders.query = guests.change, guests.query
    others = RELOAD, SENDING, RECEIVING, PAUSE, EXPORTER
    for question in (*activity.QUESTIONS, *backends.QUESTIONS, *statements.QUESTIONS, lock_view.LOCKS, *others):
        question.serve(instance, membership)
