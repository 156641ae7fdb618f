"""How the processes of one machine share what it has, and how long one that has ended is left alone.

The first process is the node that the machine would be with only one. Each further one is a node too, with a share
of the machine's replicas in a folder inside the first one's (`storage/process_folders.py`).
PURE.
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.config import MIB, Config, join_address, split_address
from shardforge.config.memory import apportioned
from shardforge.config.values import is_wildcard

RESERVING_PROCESSES = 6
"""A machine with this many processes reserves its first one for the controller's work.

All processes wait for the timestamps that it gives or fetches. A smaller machine cannot spare a core for that.
"""
PAUSE_SECONDS_MIN = 0.1
PAUSE_SECONDS_MAX = 30.0
WELL_SECONDS = 60.0
"""A process that ran for so long did not end because of how it started."""


def divided(config: Config, count: int) -> Config:
    """The settings of each of `count` processes: the memory that they name is the machine's.

    The columnar copy keeps all of its memory, because only the first process has one.
    """
    config = apportioned(config)
    columns = config.columns.memory
    memory = max((config.cluster.memory - columns) // count, MIB) + columns
    cluster = replace(config.cluster, memory=memory, processes=count)  # "auto" would be fewer by the divided memory
    storage = replace(
        config.storage,
        block_cache_size=max(config.storage.block_cache_size // count, MIB),
        write_buffer_size=max(config.storage.write_buffer_size // count, MIB),
    )
    sql = replace(config.sql, transaction_memory=max(config.sql.transaction_memory // count, 16 * MIB))
    vectors = replace(config.vectors, memory=max(config.vectors.memory // count, MIB))
    return replace(config, cluster=cluster, storage=storage, sql=sql, vectors=vectors)


def addresses_of_first(config: Config, port: int) -> list[str]:
    """Where a further process reaches the machine's first one, which listens at `port`."""
    host, _ = split_address(config.cluster.bind_address)
    if is_wildcard(host):  # no certificate names that
        host = "::1" if ":" in host else "127.0.0.1"
    local = join_address(host, port)
    return list(dict.fromkeys((config.cluster.advertise_address or local, local)))


def settings_of(config: Config, number: int, port: int, first_port: int) -> Config:
    """The settings of a further process that listens at `port`, from those of the first one."""
    cluster = config.cluster
    advertise = ""
    if cluster.advertise_address:  # ports may have other numbers where the others are
        host, public = split_address(cluster.advertise_address)
        advertise = join_address(host, public + port - first_port)
    host, _ = split_address(cluster.bind_address)
    own = replace(
        cluster,
        node_id=0,
        memory=cluster.memory - config.columns.memory,
        bind_address=join_address(host, port),
        advertise_address=advertise,
        data_directory=f"{cluster.data_directory}/process_{number}",
    )
    monitoring = config.monitoring
    if number > cluster.processes_used:  # it only gives its replicas away, and the port may be another's by now
        monitoring = replace(monitoring, metrics_port=0)
    elif monitoring.metrics_port > 0:
        monitoring = replace(monitoring, metrics_port=monitoring.metrics_port + number - 1)
    return replace(config, cluster=own, monitoring=monitoring)


class Restarts:
    """How long a process that has ended is left alone: each time longer, until one runs well."""

    def __init__(self) -> None:
        self._pause = 0.0

    def pause(self, ran_seconds: float) -> float:
        """Seconds until the next start, after a run of `ran_seconds`."""
        if ran_seconds >= WELL_SECONDS:
            self._pause = 0.0
        pause = self._pause
        self._pause = min(max(2 * pause, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX)
        return pause
