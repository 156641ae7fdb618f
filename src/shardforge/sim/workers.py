"""Bulk workers that run their real code in the simulator's process, and fail or die when the seed says so."""

from __future__ import annotations

import errno
import os
from typing import Any

from shardforge.sim.world import World
from shardforge.sql.bulk.workers import InPlace


class SimWorker(InPlace):
    """A fault strikes after the call's work, so the node also finds files of which it was not told."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def ask(self, message: bytes) -> bytes:
        """Answer, or die before or after the answer has left."""
        answer = super().ask(message)
        if not self._is_struck():
            return answer
        self.stop()
        return self._world.random.choice((b"", answer))

    def _result(self, message: bytes) -> Any:
        result = super()._result(message)
        if self._is_struck():
            number = self._world.random.choice((errno.ENOSPC, errno.EIO))
            raise OSError(number, os.strerror(number))
        return result

    def _is_struck(self) -> bool:
        share = self._world.weather.worker_faults
        return share > 0 and self._world.random.random() < share / 2
