"""Describes an installable extension: its versions, and the scripts that install or update to each. PURE.

Source: PostgreSQL 15, sections 38.17.4 and 38.17.5.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import pairwise

from shardforge.errors import QueryError
from shardforge.sql.extensions.control import Control

Script = tuple[str, ...]
"""The versions in a script's file name: one for an install script, two for an update script."""


def check_name(name: str, *, of_version: bool = False) -> None:
    """Raises: 22023 unless an extension or version name is valid as part of a file name."""
    faults = {
        "be empty": not name,
        'contain "--"': "--" in name,
        'begin or end with "-"': name.startswith("-") or name.endswith("-"),
        "contain directory separator characters": "/" in name,
    }
    if fault := next(filter(faults.get, faults), None):
        what, subject = ("extension version", "Version") if of_version else ("extension", "Extension")
        raise QueryError(f'invalid {what} name: "{name}"', "22023", detail=f"{subject} names must not {fault}.")


class Package:
    """The control files and the names of the scripts of one extension."""

    def __init__(
        self, name: str, control: Control, scripts: Iterable[Script], secondary: Mapping[str, Control]
    ) -> None:
        self.name = name
        self.control = control
        self._secondary = secondary
        self._installable: set[str] = set()
        self.versions: dict[str, list[str]] = {}
        """Maps every version to the versions that a single script updates it to."""
        for first, *later in sorted(scripts):
            self.versions.setdefault(first, []).extend(later)
            if later:
                self.versions.setdefault(later[0], [])
            else:
                self._installable.add(first)

    def control_of(self, version: str) -> Control:
        """The control parameters for one version."""
        return self._secondary.get(version, self.control)

    def file_of(self, script: Script) -> str:
        """The name of a script's file."""
        return "--".join((self.name, *script)) + ".sql"

    def paths_from(self, start: str) -> dict[str, tuple[str, ...]]:
        """The shortest update path to each reachable version. Ties go to the predecessor with the smaller name."""
        paths: dict[str, tuple[str, ...]] = {start: (start,)}
        level = [start]
        while level:
            reached = {
                later: (*paths[version], later)
                for version in level
                for later in self.versions.get(version, ())
                if later not in paths
            }
            paths |= reached
            level = sorted(reached, reverse=True)
        return paths

    def installations(self) -> dict[str, list[Script]]:
        """The shortest script sequence that installs each version.

        On a tie, the install script with the greater name wins.
        """
        found: dict[str, list[Script]] = {}
        for start in sorted(self._installable):
            for version, path in self.paths_from(start).items():
                if version not in found or len(path) <= len(found[version]):
                    found[version] = [(start,), *pairwise(path)]
        return found
