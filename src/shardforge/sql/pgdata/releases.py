"""The major versions of PostgreSQL that a database can report to its clients. PURE."""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError

VERSIONS: Final = range(15, 19)
DEFAULT_VERSION: Final = 15
"""The default is the oldest version, because pg_dump rejects a server that is newer than itself."""
VERSION_SETTING: Final = "shardforge.postgresql_version"


def versions_in(span: str) -> range:
    """Parse a version span from a data file, such as `16-`, `-17` or `16-17`. An empty span means all versions."""
    first, _, last = span.partition("-")
    return range(int(first or VERSIONS[0]), int(last or VERSIONS[-1]) + 1)


def only_for_databases() -> QueryError:
    """Error 55P02 for setting the version on a session or role. All sessions of a database share its catalog."""
    hint = "Use ALTER DATABASE ... SET."
    return QueryError(f'parameter "{VERSION_SETTING}" can only be set for a database', "55P02", hint=hint)
