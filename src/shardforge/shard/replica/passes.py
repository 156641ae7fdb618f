"""Runs a node's replicas in *passes*. In a pass, every replica with work advances, and their log syncs are batched.

The syncs run concurrently, and the replicas resume together afterwards, so that their responses to another node share
one network frame too.

Invariant: a pass starts only directly from the event loop, never nested in other work.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from shardforge.ports import Blocking

if TYPE_CHECKING:
    from shardforge.shard.replica.replica import Replica


class Passes:
    """Schedules the passes of one node."""

    def __init__(self, blocking: Blocking) -> None:
        self._blocking = blocking
        self._woken: dict[Replica, None] = {}
        self._unsynced: dict[int, Replica] = {}

    def wake(self, replica: Replica) -> None:
        """Include a replica in the next pass."""
        if not self._woken:
            asyncio.get_running_loop().call_soon(self.run)
        self._woken[replica] = None

    def sync(self, replica: Replica, descriptor: int) -> None:
        """Sync a replica's log file at the end of the current pass."""
        self._unsynced[descriptor] = replica

    def run(self) -> None:
        """Advance each woken replica, and then start the syncs that they requested."""
        woken, self._woken = self._woken, {}
        for replica in woken:
            try:
                replica.pump()
            except Exception as error:  # noqa: BLE001 - a failure listener raised; continue with the other replicas
                asyncio.get_running_loop().call_exception_handler(
                    {"message": "a replica step failed", "exception": error}
                )
        if self._unsynced:
            files, self._unsynced = self._unsynced, {}
            self._blocking.sync_files(list(files), partial(self._synced, files))

    def _synced(self, files: dict[int, Replica], errors: dict[int, OSError]) -> None:
        for descriptor, replica in files.items():
            replica.synced(errors.get(descriptor))
            self._woken[replica] = None
        self.run()
