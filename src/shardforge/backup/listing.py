"""Caches the listing of a backup destination, which has one folder per backup, so that it is rarely listed in full.

A process may have several listings in progress at once. For each folder, the listing that started last wins.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple

from shardforge.backup.layout import is_backup_object, level_of

_END: Final = "\U0010ffff"


class Stray(NamedTuple):
    """The files of a merge that has no manifest, because it is in progress or was interrupted."""

    level: int
    names: list[str]


class Names(NamedTuple):
    """Our objects in the folder of one backup id."""

    sizes: dict[str, int]
    manifests: list[str]
    strays: list[Stray]
    is_unfinished: bool
    """Whether the folder has no manifest."""


def by_folder(listed: Mapping[str, int]) -> dict[str, Names]:
    """Group our objects in a listing by folder. A listing may be long, so run this on a thread.

    Every candidate for deletion comes from this function, so an object that is not ours is never deleted.
    """
    folders: dict[str, dict[str, int]] = {}
    for name, size in listed.items():
        if is_backup_object(name):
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
    """The inclusive range of folders that a listing covers."""

    first: str = ""
    last: str = _END

    def has(self, folder: str) -> bool:
        """Whether the listing covers a folder."""
        return self.first <= folder <= self.last


class Listing[T]:
    """The most recently listed state of each folder."""

    def __init__(self) -> None:
        self.folders: dict[str, T] = {}
        """The cached folders. The dict is replaced but never mutated, so a thread may read it."""
        self._last_started = 0
        self._newer_scopes: dict[int, list[Scope]] = {}
        """For each listing in progress, the scopes of later listings that have already finished."""

    async def renew(self, scope: Scope, look: Callable[[], Awaitable[Mapping[str, T]]]) -> None:
        """Replace the cached folders in a scope with those that `look` returns."""
        self._last_started = number = self._last_started + 1
        newer_scopes = self._newer_scopes[number] = []
        try:
            found = await look()
        finally:
            del self._newer_scopes[number]

        def counts(folder: str) -> bool:
            return scope.has(folder) and not any(later.has(folder) for later in newer_scopes)

        kept = {folder: one for folder, one in self.folders.items() if not counts(folder)}
        folders = kept | {folder: one for folder, one in found.items() if counts(folder)}
        if folders != self.folders:  # keep the old dict if nothing changed, so that results computed from it stay valid
            self.folders = folders
        for other, scopes in self._newer_scopes.items():
            if other < number:
                scopes.append(scope)
