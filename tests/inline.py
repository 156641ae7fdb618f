"""A Blocking port without threads."""

import asyncio
import os
from collections.abc import Callable, Sequence

from shardforge.ports import Synced, sync_each


class Inline:
    """Makes each call in the loop itself, in its next turn, as if on an idle thread."""

    async def run[T](self, call: Callable[[], T]) -> T:
        await asyncio.sleep(0)
        return call()

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        sync_each(self, os.fdatasync, descriptors, done)
