"""Collects the metrics of replication slots and subscriptions. Only the controller, which runs both, has samples."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.node.incarnation import Incarnation
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.telemetry.counters import Labelled

_NAMES: Final = {
    "slot": ("slot_lost", "slot_active", "slot_behind_seconds", "slot_remaining_seconds"),
    "subscription": ("subscription_enabled", "subscription_errors_total", "subscription_lag_seconds"),
}

type Sample = tuple[tuple[str, str], dict[str, float]]
"""The database and the name of a slot or a subscription, and its values."""


def replication_metrics(incarnation: Incarnation | None) -> dict[str, Labelled]:
    """Return all these metrics, by name."""
    metrics = {}
    for kind, read in (("slot", _slots), ("subscription", _subscriptions)):
        found = list(read(incarnation.instance)) if incarnation is not None and incarnation.store.controls else []
        for name in _NAMES[kind]:
            samples: dict[tuple[str, ...], float] = {labels: one[name] for labels, one in found if name in one}
            metrics[name] = Labelled(("database", kind), samples)
    return metrics


def _slots(instance: Instance) -> Iterator[Sample]:
    databases = {database.id: database.name for database in instance.catalog.databases()}
    limit = instance.config.replication.slot_keep_sec
    for slot, behind, active in instance.slot_states:
        values: dict[str, float] = {"slot_lost": bool(slot.lost)}
        if not slot.lost:
            values["slot_active"] = active
            values["slot_behind_seconds"] = max(behind, 0)
            values["slot_remaining_seconds"] = max(limit - behind, 0)
        yield (databases.get(slot.database, ""), slot.name), values


def _subscriptions(instance: Instance) -> Iterator[Sample]:
    for database in instance.catalog.databases():
        for found in instance.catalog.current(database.name).objects:
            if isinstance(found, Subscription):
                yield (database.name, found.name), {"subscription_enabled": found.enabled} | _of_worker(instance, found)


def _of_worker(instance: Instance, subscription: Subscription) -> dict[str, float]:
    """The error count and the lag of a subscription. The lag keeps growing while it is disconnected."""
    attempts, receiving = instance.attempts.get(subscription.id), instance.receiving.get(subscription.id)
    if attempts is None:
        return {}
    now_us = instance.clock.wall_us() - UNIX_EPOCH_TO_2000_US
    lag_us = None if receiving is None else receiving.lag_us(now_us)
    lag_us = max(now_us - attempts.applied_us, 0) if lag_us is None else lag_us
    return {"subscription_errors_total": attempts.errors, "subscription_lag_seconds": lag_us / 1e6}
