"""Divides a node's memory limit among its components. Explicit sizes are kept, and a size of 0 gets a share."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from shardforge.config.resources import memory_bytes
from shardforge.config.sections import Config
from shardforge.config.values import MIB

CACHE_MAX: Final = 256 * MIB
WRITE_BUFFER_MAX: Final = 64 * MIB
PROGRAM_BYTES: Final = 128 * MIB
"""The memory of an idle node with a few connections."""
BYTES_PER_PLAN: Final = 4 * MIB
"""The plan cache holds one plan per this many bytes of the memory limit.

Plans are not tracked by memory accounting. This value is many times a plan's size, so that they fit in `overhead_of`.
"""
PLANS_MIN: Final = 1000
PLANS_MAX: Final = 20_000
BYTES_PER_PLAN_COPY: Final = MIB // 7
"""The cache holds one plan copy (see `plan_copies_max`) per this many bytes. A copy uses about a tenth of that."""
COPIES_MAX: Final = 200_000


def apportioned(config: Config) -> Config:
    """Return the configuration with every memory size of 0 replaced by its share of the limit."""
    limit = config.cluster.memory or memory_bytes()
    storage, sql, columns, vectors = config.storage, config.sql, config.columns, config.vectors
    return replace(
        config,
        cluster=replace(config.cluster, memory=limit),
        storage=replace(
            storage,
            block_cache_size=storage.block_cache_size or min(limit // 8, CACHE_MAX),
            write_buffer_size=storage.write_buffer_size or min(limit // 32, WRITE_BUFFER_MAX),
        ),
        sql=replace(sql, transaction_memory=sql.transaction_memory or limit // 2),
        columns=replace(columns, memory=columns.memory or limit // 4),
        vectors=replace(vectors, memory=vectors.memory or limit // 4),
    )


def plans_max(config: Config) -> int:
    """Return the number of statements whose plans are cached."""
    if config.sql.statement_cache_size >= 0:
        return config.sql.statement_cache_size
    return min(max(apportioned(config).cluster.memory // BYTES_PER_PLAN, PLANS_MIN), PLANS_MAX)


def plan_copies_max(config: Config) -> int:
    """Return the number of plan copies that are cached. Each copy is bound to the tables of one tenant."""
    return min(apportioned(config).cluster.memory // BYTES_PER_PLAN_COPY, COPIES_MAX)


def overhead_of(limit: int) -> int:
    """Return the unaccounted memory: the program, its libraries, and what the allocator cannot reuse."""
    return PROGRAM_BYTES + limit // 8
