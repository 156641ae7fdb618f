"""The controller's metrics tell of slots that nobody reads or that are lost, and of subscriptions that fail or stop."""

from __future__ import annotations

from shardforge.sql.replication import slots
from tests.unit.sql.replication.mirrors import eventually, mirror


def sample(node, name):
    samples = node.metrics()[name].samples
    return samples.get(("shardforge" if name.startswith("slot") else "copy", "s"))


async def becomes(node, name, holds):
    async def ask():
        return (value := sample(node, name)) is not None and holds(value)

    await eventually(ask, True)


async def test_metrics_follow_a_subscription_and_its_slot_from_health_to_loss(monkeypatch):
    monkeypatch.setattr(slots, "TICK_SECONDS", 0.05)
    async with mirror() as both:
        node = both.both.node
        await both.at_both("CREATE TABLE t (id int PRIMARY KEY)")
        await both.subscribe()
        await becomes(node, "slot_active", lambda active: active == 1)
        await becomes(node, "subscription_lag_seconds", lambda lag: lag == 0)
        assert (sample(node, "subscription_enabled"), sample(node, "slot_lost")) == (1, 0)
        assert round(sample(node, "slot_behind_seconds") + sample(node, "slot_remaining_seconds")) == 24 * 3600
        assert sample(both.both.other, "subscription_enabled") is None

        await both.source.execute("ALTER TABLE t ADD more int; INSERT INTO t VALUES (1, 1)")
        await becomes(node, "subscription_errors_total", lambda errors: errors > 0)
        await becomes(node, "subscription_lag_seconds", lambda lag: lag > 0)
        await both.copy.execute("ALTER TABLE t ADD more int; INSERT INTO t VALUES (1)")
        await becomes(node, "subscription_enabled", lambda enabled: enabled == 0)
        await becomes(node, "slot_active", lambda active: active == 0)

        await both.source.execute("ALTER SYSTEM SET replication.slot_keep_sec = 1")
        await becomes(node, "slot_lost", lambda lost: lost == 1)
        assert sample(node, "slot_behind_seconds") is None
