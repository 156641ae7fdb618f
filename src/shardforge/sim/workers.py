"""Simulates bulk workers, the child processes to which a node offloads bulk work such as loads.

The real worker code runs inside the simulator's process. The seed decides when a call fails with a disk error, or the
worker dies.
"""

from __future__ import annotations

import errno
import os
from typing import Any

from shardforge.sim.world import World
from shardforge.sql.bulk.workers import InPlace


class SimWorker(InPlace):
    """An in-process bulk worker that sometimes fails or dies.

    A fault occurs after the call's work is done, so the node also has to deal with files that the worker never
    reported.
    """

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def ask(self, message: bytes) -> bytes:
        """Handle a request, and possibly die before or after sending the response."""
        answer = super().ask(message)
        if not self._should_fail():
            return answer
        self.stop()
        return self._world.random.choice((b"", answer))

    def _result(self, message: bytes) -> Any:
        result = super()._result(message)
        if self._should_fail():
            number = self._world.random.choice((errno.ENOSPC, errno.EIO))
            raise OSError(number, os.strerror(number))
        return result

    def _should_fail(self) -> bool:
        share = self._world.weather.worker_faults
        return share > 0 and self._world.random.random() < share / 2
