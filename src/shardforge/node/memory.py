"""Creates a node's memory budget, and reports its usage as metrics."""

from __future__ import annotations

from shardforge.config import Config
from shardforge.config.memory import apportioned, overhead_of
from shardforge.scheduler.budget import Budget
from shardforge.server.lobby import Lobby
from shardforge.telemetry.counters import Labelled


def budget_of(config: Config) -> Budget:
    """Create the budget of a process. Each incarnation registers its own consumers."""
    config = apportioned(config)
    budget, storage = Budget(config.cluster.memory), config.storage
    budget.users["program"] = lambda: overhead_of(budget.limit)
    budget.users["caches"] = lambda: storage.block_cache_size + storage.write_buffer_size
    return budget


def is_busy(budget: Budget) -> bool:
    """Whether large statements or transactions are running."""
    usage = budget.usage()
    return usage["statements"] + usage.get("transactions", 0) > 0


def memory_metrics(budget: Budget, lobby: Lobby) -> dict[str, int | Labelled]:
    """Metrics for monitoring."""
    used: dict[tuple[str, ...], float] = {(user,): size for user, size in budget.usage().items()}
    return {
        "memory_limit_bytes": budget.limit,
        "memory_bytes": Labelled(("user",), used),
        "logins_pending": len(lobby),
        "logins_queued": lobby.queued,
        "logins_evicted_total": lobby.evicted_total,
        "messages_refused_total": budget.messages_refused_total,
    }
