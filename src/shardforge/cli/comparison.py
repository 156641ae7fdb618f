"""Compares the replicas of each shard for `shardforge cluster verify`, tolerating merges and leader changes."""

from __future__ import annotations

import json
import time
from typing import Any, Final

import msgspec
from rich.console import Console
from rich.progress import Progress

from shardforge.cli.remote import Remote
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.rpc.calls import LONG_CALL_SECONDS

ATTEMPTS_MAX: Final = 40
RETRY_SECONDS: Final = 0.25
_RETRIED: Final = (ConsensusError.default_sqlstate, "42704")
"""SQLSTATEs which mean that the shard has no leader, has a new leader, or was merged."""


def compare_replicas(remote: Remote, *, quiet: bool) -> list[dict[str, Any]]:
    """Compare each shard's replicas, showing a progress bar, and return the results. Raises DatabaseError."""
    console, shards, failures = Console(stderr=True), _shards(remote), 0
    results: dict[int, dict[str, Any]] = {}
    with Progress(console=console, disable=quiet or not console.is_terminal) as progress:
        bar = progress.add_task("shards compared")
        while (shard := next((one for one in shards if one not in results), None)) is not None:
            progress.update(bar, completed=len(results), total=len(shards))
            try:
                response = remote.ask("verify", msgspec.msgpack.encode(shard), LONG_CALL_SECONDS)
            except DatabaseError as error:
                failures += 1
                if error.sqlstate not in _RETRIED or failures == ATTEMPTS_MAX:
                    raise
                time.sleep(RETRY_SECONDS)
            else:
                results[shard], failures = msgspec.msgpack.decode(response), 0
                if results[shard]["complete"]:
                    continue
            before, shards = shards, _shards(remote)
            for heir in _heirs(before, shards, {one for one, compared in results.items() if compared["complete"]}):
                results.pop(heir, None)
        progress.update(bar, completed=len(shards), total=len(shards))
    return [results[shard] for shard in shards]


def _shards(remote: Remote) -> list[int]:
    """The shards in key order."""
    return [shard["id"] for shard in json.loads(remote.ask("status"))["shards"]]


def _heirs(before: list[int], now: list[int], compared: set[int]) -> set[int]:
    """Return the shards that have absorbed a shard that was not yet compared. A merge absorbs the next shard."""
    heirs, survivor = set(), before[0]
    for shard in before:
        if shard in now:
            survivor = shard
        elif shard not in compared:
            heirs.add(survivor)
    return heirs
