"""A node that kills itself before a chosen step of a split or merge.

A test arms it by writing the step's name into a file in the cluster's folder. So the kill comes at that very step,
however slow the machine is. The node that trips moves the file into its own folder, so only one dies.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

from shardforge.node.controller.shard_map import ShardMap

WIRE = "tripwire"
"""The name of that file."""


def _reach(step: str) -> None:
    folder = Path(sys.argv[sys.argv.index("--data-dir") + 1]).parent
    wire = folder.with_name(WIRE)
    if wire.exists() and wire.read_text() == step:
        wire.rename(folder / WIRE)
        os.kill(os.getpid(), signal.SIGKILL)


def lay_wires() -> None:
    """The steps are the calls to a shard's leader, the commands that they order, and "conclude", the last write."""
    ask, order, conclude = ShardMap.ask, ShardMap._order, ShardMap._conclude
    ShardMap.ask = lambda self, shard, method, body: _reach(method.name) or ask(self, shard, method, body)
    ShardMap._order = lambda self, shard, command: _reach(type(command).__name__) or order(self, shard, command)
    ShardMap._conclude = lambda *arguments: _reach("conclude") or conclude(*arguments)
