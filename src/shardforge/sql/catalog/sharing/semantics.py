"""The records by which all processes agree on what functions return (docs/internals/semantics.md). PURE.

A *revision* is the number of the cluster version whose release computes the results.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from shardforge.versions import ClusterVersion, Declared

UNRECORDED: Final = 6
"""The revision of a database that records none. Release 0.6.0 and earlier ones store no revision anywhere."""


class Semantics(msgspec.Struct, frozen=True):
    """Everything besides their arguments that decides the results of immutable functions."""

    revision: int
    postgresql_version: int
    version_changes: int = 0
    """As in `Database`. It exposes a change of the version that was undone after rows had been written."""


Recorded = Annotated[Semantics | None, Declared(ClusterVersion.V0_7, copied=True)]
"""The semantics by which stored results were computed. None: unknown, or no change of results concerns them."""
KeyRevision = Annotated[int, Declared(ClusterVersion.V0_7, copied=True)]
"""The revision whose encoding a column's keys have. 0: that of 0.6.0, or no release has changed it."""


class Letters(msgspec.Struct, frozen=True):
    """Where a database knows only the letters of ASCII. It never changes, since stored results depend on it."""

    ascii_collation: bool = False
    """Under the default collation: for `upper`, ILIKE and regular expressions."""
    ascii_ctype: bool = False
    """For text search and trigrams, which follow LC_CTYPE under every provider and collation."""


UNICODE_LETTERS: Final = Letters()
"""Also those of every database that release 0.6.0 or an earlier one has made, whatever its locale."""
StoredLetters = Annotated[Letters, Declared(ClusterVersion.V0_7, copied=True)]
_ASCII_LOCALES: Final = ("C", "POSIX")


def letters_of(ctype: str, provider: str = "c", locale: str = "") -> Letters:
    """The letters of a new database. `locale` is that of ICU or of the builtin provider."""
    is_ascii = ctype in _ASCII_LOCALES
    return Letters(is_ascii if provider == "c" else (provider, locale) == ("b", "C"), is_ascii)


def storable_revision(version: ClusterVersion) -> int:
    """The revision that new databases and keys get in a cluster of that version; 0 if it cannot store one yet."""
    return int(version) if version > UNRECORDED else 0
