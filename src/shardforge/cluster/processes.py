"""Divides a machine's resources and ports among its processes, and computes their restart backoff.

The first process is the node that the machine would be if it ran only one. Each additional ("further") process is also
a node, and stores its share of the machine's replicas in a subdirectory of the first one's
(`storage/process_folders.py`).

PURE.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from shardforge.config import MIB, Config, join_address, split_address
from shardforge.config.memory import apportioned
from shardforge.config.sections import AUTO_PORT
from shardforge.config.values import is_wildcard
from shardforge.ids import STAND_IN

RESERVED_BYTES_MAX = 512 * MIB
"""The most memory that a reserved process keeps from its stand-in, in addition to that of the columnar copy."""
STAND_IN_BYTES_MIN = 256 * MIB
"""The least memory for which a stand-in is started. It is also the least that `cluster.memory` may be."""
PAUSE_SECONDS_MIN = 0.1
PAUSE_SECONDS_MAX = 30.0
STABLE_SECONDS = 60.0
"""A process that ran for this long did not fail at startup, so its backoff is reset."""


def divided(config: Config, count: int) -> Config:
    """Return the settings for each of `count` processes. The memory sizes in `config` are for the whole machine.

    The columnar copy's memory is not divided, because only the first process has one.
    """
    config = apportioned(config)
    columns = config.columns.memory
    memory = max((config.cluster.memory - columns) // count, MIB) + columns
    # Fix the process count, because "auto" would resolve to fewer processes with the divided memory.
    return _scaled(replace(config, cluster=replace(config.cluster, memory=memory, processes=count)), 1, count)


def _scaled(config: Config, part: int, whole: int) -> Config:
    """Scale the memory of the caches, the transactions and the vector indexes."""
    storage = replace(
        config.storage,
        block_cache_size=max(config.storage.block_cache_size * part // whole, MIB),
        write_buffer_size=max(config.storage.write_buffer_size * part // whole, MIB),
    )
    sql = replace(config.sql, transaction_memory=max(config.sql.transaction_memory * part // whole, 16 * MIB))
    vectors = replace(config.vectors, memory=max(config.vectors.memory * part // whole, MIB))
    return replace(config, storage=storage, sql=sql, vectors=vectors)


def stand_in_memory(config: Config) -> int:
    """Return the bytes that a first process with these settings gives up to its stand-in.

    The machine's other processes keep theirs, so the machine stays within `cluster.memory`.
    """
    config = apportioned(config)
    share = config.cluster.memory - config.columns.memory
    return max(share - min(share // 2, RESERVED_BYTES_MAX), MIB)


def stand_in_settings(config: Config, port: int, first_port: int) -> Config:
    """Derive the settings of a stand-in that listens on `port` from those of the first process."""
    memory, own = stand_in_memory(config), settings_of(apportioned(config), STAND_IN, port, first_port)
    cluster = replace(own.cluster, memory=memory, processes=config.cluster.processes_used)
    return _scaled(replace(own, cluster=cluster), memory, max(memory, own.cluster.memory))


def ports_of_neighbours(addresses: Mapping[int, str], first: int, first_port: int) -> set[int]:
    """Return the ports of the members on the host of `first`, which listens on `first_port`.

    No new socket may take one of them, because that member may only be down, and would then fail to start.
    """
    known = {node: split_address(address) for node, address in addresses.items() if address}
    host, public = known.get(first, ("", 0))
    return {port - public + first_port for other, port in known.values() if other == host}


def addresses_of_first(config: Config, port: int) -> list[str]:
    """The addresses at which a further process reaches the machine's first one, which listens on `port`."""
    host, _ = split_address(config.cluster.bind_address)
    if is_wildcard(host):  # no certificate is issued for a wildcard address
        host = "::1" if ":" in host else "127.0.0.1"
    local = join_address(host, port)
    return list(dict.fromkeys((config.cluster.advertise_address or local, local)))


def settings_of(config: Config, number: int, port: int, first_port: int) -> Config:
    """Derive the settings of a further process that listens on `port` from those of the first process."""
    cluster = config.cluster
    advertise = ""
    if cluster.advertise_address:  # the advertised port may differ from the listening port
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
    if number > cluster.processes_used:  # it is only draining, and its port may be in use by now
        monitoring = replace(monitoring, metrics_port=0)
    elif number == STAND_IN and monitoring.metrics_port:  # the operator has set no port aside for it
        monitoring = replace(monitoring, metrics_port=AUTO_PORT)
    elif monitoring.metrics_port > 0:
        monitoring = replace(monitoring, metrics_port=monitoring.metrics_port + number - 1)
    return replace(config, cluster=own, monitoring=monitoring)


class Restarts:
    """Exponential backoff for restarting a process. It resets after a sufficiently long run."""

    def __init__(self) -> None:
        self._pause = 0.0

    def pause(self, ran_seconds: float) -> float:
        """Seconds until the next start, after a run of `ran_seconds`."""
        if ran_seconds >= STABLE_SECONDS:
            self._pause = 0.0
        pause = self._pause
        self._pause = min(max(2 * pause, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX)
        return pause
