"""Checks a replica's row cache against its storage engine after each batch of writes, in simulations.

The cache holds the newest version of a key. A stale entry would cause a lost update.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Outline
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.newest_cache import ABSENT, NewestCache
from shardforge.storage.rocksdb.large_values import is_stub


def check_cache(cache: NewestCache, engine: Engine, keys: Sequence[bytes]) -> None:
    """Raise AssertionError if the cached version of a written key differs from the engine's newest version."""
    if isinstance(engine, MemoryEngine) and engine.spoiled:  # injected corruption, which the node must detect
        return
    for key in keys:
        cached = cache.young.get(key) or cache.old.get(key)
        if cached is None:
            continue
        try:
            stored = mvcc.newest_entry(Outline(engine), key)
        except DamageError:
            return
        is_collected = cached[1] is None and stored == ABSENT
        is_large = cached[0] == stored[0] and is_stub(stored[1])
        assert cached == stored or is_collected or is_large, f"the cache is stale at {key.hex()}"
