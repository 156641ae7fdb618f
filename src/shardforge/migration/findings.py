"""What keeps a source from moving, or would be different afterwards. It only reads the source."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.migration.schema import Finding, sees_passwords
from shardforge.migration.servers import Server
from shardforge.migration.tables import tables_of

OLDEST_VERSION: Final = 130000
CONNECTIONS: Final = 3
"""The first copy has so many replication connections, and two slots."""


def obstacles(source: Server) -> Iterator[Finding]:
    """What the source itself lacks for logical replication."""
    if source.connection.info.server_version < OLDEST_VERSION:
        yield Finding("the source", "it is older than PostgreSQL 13")
    if source.value("SHOW wal_level") != "logical":
        yield Finding(
            "wal_level", "it must be logical: run ALTER SYSTEM SET wal_level = logical, and restart the source"
        )
    if source.value("SELECT pg_is_in_recovery()"):
        yield Finding("the source", "it is a standby, where nothing can be published")
    if not source.value("SELECT rolsuper OR rolreplication FROM pg_roles WHERE rolname = current_user"):
        yield Finding("the source's user", "it needs the attribute REPLICATION, and must own the tables")
    others = "SELECT count(*) FROM pg_replication_slots WHERE slot_name !~ '^shardforge_'"
    if int(source.value("SHOW max_replication_slots")) - source.value(others) < 2:
        yield Finding("max_replication_slots", "a move needs two free slots")
    if int(source.value("SHOW max_wal_senders")) < CONNECTIONS:
        yield Finding("max_wal_senders", f"a move needs {CONNECTIONS}")


def differences(source: Server) -> Iterator[Finding]:
    """What moves in another way than the rest, or not at all."""
    for table in tables_of(source).values():
        if not table.logged:
            yield Finding(
                f"table {table.name}", "it is unlogged, so --finish copies it while writes stand", blocks=False
            )
        elif not table.identified:
            why = "it has no primary key, so only inserts follow. If rows change, --finish copies it again"
            yield Finding(f"table {table.name}", f"{why}; REPLICA IDENTITY FULL spares that", blocks=False)
    if count := source.value("SELECT count(*) FROM pg_largeobject_metadata"):
        yield Finding(f"{count} large objects", "they do not move: dump and restore them at the switch", blocks=False)
    if not sees_passwords(source):
        yield Finding("passwords", "the source's user may not read them: set them again here", blocks=False)
    for (name,) in (
        source.rows("SELECT rolname FROM pg_authid WHERE rolpassword ~ '^md5'") if sees_passwords(source) else ()
    ):
        yield Finding(f"role {name}", "its password is an MD5 hash: set it again here", blocks=False)
    locale = source.value("SELECT datcollate FROM pg_database WHERE datname = current_database()")
    if locale.partition(".")[0] not in ("C", "POSIX"):
        yield Finding(
            f"collation {locale}", "text sorts by bytes here, unless a column or query has COLLATE", blocks=False
        )
