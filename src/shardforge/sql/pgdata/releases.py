"""The major versions of PostgreSQL that a database can report to its clients. PURE."""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError

VERSIONS: Final = range(15, 19)
DEFAULT_VERSION: Final = 15
"""It is the oldest, because pg_dump refuses a server that is newer than itself."""
VERSION_SETTING: Final = "shardforge.postgresql_version"


def versions_in(span: str) -> range:
    """The versions that a data file means by `16-`, `-17` or `16-17`. An empty text means all."""
    first, _, last = span.partition("-")
    return range(int(first or VERSIONS[0]), int(last or VERSIONS[-1]) + 1)


def only_for_databases() -> QueryError:
    """55P02 for a version that is given to a session or a role. All sessions of a database share its catalog."""
    hint = "Use ALTER DATABASE ... SET."
    return QueryError(f'parameter "{VERSION_SETTING}" can only be set for a database', "55P02", hint=hint)
