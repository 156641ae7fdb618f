"""Defines the records by which all processes agree on function results (docs/internals/semantics.md). PURE.

An immutable function's result can change between releases, or with the PostgreSQL version that a database reports.
Indexes, generated columns and partition keys store such results, which could then disagree with newly computed ones.
Each of them therefore records the `Semantics` that produced its results. A *revision* identifies the release whose
behavior applies, by its cluster version: 6 for release 0.6.0, for example.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from shardforge.versions import ClusterVersion, Declared

UNRECORDED: Final = 6
"""The revision of a database that records none. Releases up to 0.6.0 store no revisions."""


class Semantics(msgspec.Struct, frozen=True):
    """Everything other than the arguments that determines the results of immutable functions."""

    revision: int
    postgresql_version: int
    version_changes: int = 0
    """As in `Database`. It detects a version change that was reverted after rows were written."""


Recorded = Annotated[Semantics | None, Declared(ClusterVersion.V0_7, copied=True)]
"""The semantics under which stored results were computed. None if unknown, or if no change affects them."""
KeyRevision = Annotated[int, Declared(ClusterVersion.V0_7, copied=True)]
"""The revision of a column's key encoding. 0 means that of 0.6.0, or that no release has changed it."""


class Letters(msgspec.Struct, frozen=True):
    """The contexts in which a database treats only ASCII characters as letters.

    This never changes for a database, because stored results depend on it.
    """

    ascii_collation: bool = False
    """Under the default collation: for `upper`, ILIKE and regular expressions."""
    ascii_ctype: bool = False
    """For text search and trigrams, which follow LC_CTYPE under every provider and collation."""


UNICODE_LETTERS: Final = Letters()
"""The default, and the setting of every database created by 0.6.0 or earlier, whatever its locale."""
StoredLetters = Annotated[Letters, Declared(ClusterVersion.V0_7, copied=True)]
_ASCII_LOCALES: Final = ("C", "POSIX")


def letters_of(ctype: str, provider: str = "c", locale: str = "") -> Letters:
    """The letter classification of a new database. `locale` is that of ICU or of the builtin provider."""
    is_ascii = ctype in _ASCII_LOCALES
    return Letters(is_ascii if provider == "c" else (provider, locale) == ("b", "C"), is_ascii)


def storable_revision(version: ClusterVersion) -> int:
    """The revision for new databases and keys at a cluster version, or 0 if that version cannot store one."""
    return int(version) if version > UNRECORDED else 0
