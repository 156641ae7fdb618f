"""Assembles the SQL layer of a node.

`session` imports none of the features that are layered above it. A node passes `FEATURES` to each `Instance`, and
sessions reach COPY, replication and subscriptions through it. `share` then connects the process's sessions to those of
the other processes.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.copy import statement as copying
from shardforge.sql.replication.functions import ReplicationFunctions
from shardforge.sql.replication.pauses import PAUSE
from shardforge.sql.replication.slots import SessionSlots, slots_job
from shardforge.sql.session.cluster import activity, backends, lock_view, statements, statistics
from shardforge.sql.session.cluster.system_settings import RELOAD, keep_settings_current
from shardforge.sql.session.commands.dispatch import Run
from shardforge.sql.session.ddl.leftovers import UNCOMMITTED_SEQUENCES, Leftovers
from shardforge.sql.session.fastpath.routing.routed_plans import RoutedPlans
from shardforge.sql.session.instance import Features, Instance
from shardforge.sql.session.shared.advisory_client import AdvisoryClient
from shardforge.sql.session.shared.notifications import ClusterChannels
from shardforge.sql.session.transaction.shared_snapshots import EXPORTER
from shardforge.sql.subscriptions import statements as subscribing
from shardforge.txn.deadlock import DeadlockSearch
from shardforge.txn.store import Store

_STATEMENTS: Final[dict[str, Run]] = {
    "CopyStmt": copying.run,
    "CreateSubscriptionStmt": subscribing.create,
    "AlterSubscriptionStmt": subscribing.alter,
    "DropSubscriptionStmt": subscribing.drop,
}
FEATURES: Final = Features(_STATEMENTS, SessionSlots, ReplicationFunctions)


def share(instance: Instance, store: Store) -> None:
    """Connect an instance to the other processes for its lifetime. Call this before its first session."""
    membership = instance.membership = store.membership
    instance.channels = ClusterChannels(membership)
    instance.advisory = AdvisoryClient(store)
    instance.advisory.waits.transaction_of = instance.transaction_of
    instance.deadlocks = DeadlockSearch(store.coordinator, membership)
    _ = instance.start(instance.deadlocks.job())
    _ = instance.start(Leftovers(instance).job())
    store.start(instance.advisory.job(store))
    keep_settings_current(instance, membership)
    store.start(slots_job(instance))
    for job in store.number_service.jobs():
        store.start(job)
    routed_plans, leaders = RoutedPlans(instance), store.services.leaders
    leaders.sql.compute, leaders.sql.query = routed_plans.change, routed_plans.query
    others = RELOAD, PAUSE, EXPORTER, UNCOMMITTED_SEQUENCES, *statistics.QUESTIONS
    for question in (*activity.QUESTIONS, *backends.QUESTIONS, *statements.QUESTIONS, lock_view.LOCKS, *others):
        question.serve(instance, membership)
