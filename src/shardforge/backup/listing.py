"""What a process remembers of the folders at a place, so that it need not list them all for each backup.

Several listings of one process may be under way at once. For each folder, the one that has begun last counts.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple

from shardforge.backup.layout import is_of_a_backup, level_of

_END: Final = "\U0010ffff"


class Stray(NamedTuple):
    """The files of a merge that has no manifest. It is under way, or was interrupted."""

    level: int
    names: list[str]


class Names(NamedTuple):
    """Our objects in the folder of one backup's id."""

    sizes: dict[str, int]
    manifests: list[str]
    strays: list[Stray]
    is_unfinished: bool
    """Whether it has no manifest."""


def by_folder(listed: Mapping[str, int]) -> dict[str, Names]:
    """Sort our objects of a listing into their folders. It may be long, so a thread does this.

    Whatever is found for deletion is found here, so no foreign object is ever deleted.
    """
    folders: dict[str, dict[str, int]] = {}
    for name, size in listed.items():
        if is_of_a_backup(name):
            folders.setdefault(name.partition("/")[0], {})[name] = size
    return {folder: _names(sizes) for folder, sizes in folders.items()}


def _names(sizes: dict[str, int]) -> Names:
    parents: dict[str, list[str]] = {}
    for name in sizes:
        parents.setdefault(name.rpartition("/")[0], []).append(name)
    manifests = sorted(name for parent in parents if (name := f"{parent}/manifest") in sizes)
    strays = [
        Stray(level, names)
        for parent, names in parents.items()
        if f"{parent}/manifest" not in sizes and (level := level_of(parent))
    ]
    return Names(sizes, manifests, strays, not manifests)


class Scope(NamedTuple):
    """The folders that a listing covers, with both ends."""

    first: str = ""
    last: str = _END

    def has(self, folder: str) -> bool:
        """Whether the listing covers a folder."""
        return self.first <= folder <= self.last


class Listing[T]:
    """The latest knowledge of each folder."""

    def __init__(self) -> None:
        self.folders: dict[str, T] = {}
        """This is replaced and never changed, so a thread may read it."""
        self._begun = 0
        self._overtaken: dict[int, list[Scope]] = {}
        """For each listing under way, what later ones have covered meanwhile."""

    async def renew(self, scope: Scope, look: Callable[[], Awaitable[Mapping[str, T]]]) -> None:
        """Replace the folders of a scope by those that `look` finds."""
        self._begun = number = self._begun + 1
        overtaken = self._overtaken[number] = []
        try:
            found = await look()
        finally:
            del self._overtaken[number]

        def counts(folder: str) -> bool:
            return scope.has(folder) and not any(later.has(folder) for later in overtaken)

        kept = {folder: one for folder, one in self.folders.items() if not counts(folder)}
        folders = kept | {folder: one for folder, one in found.items() if counts(folder)}
        if folders != self.folders:  # else what was computed from them stays valid
            self.folders = folders
        for other, scopes in self._overtaken.items():
            if other < number:
                scopes.append(scope)
