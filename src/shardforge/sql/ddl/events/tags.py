"""Lists the events, and the command tags that event triggers can fire for. PURE.

Source: PostgreSQL 15, src/include/tcop/cmdtaglist.h.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.kinds import KINDS
from shardforge.sql.ddl.command_names import command_name
from shardforge.sql.parse import Node

START: Final = "ddl_command_start"
END: Final = "ddl_command_end"
DROP: Final = "sql_drop"
REWRITE: Final = "table_rewrite"

REINDEX_SINCE: Final = 17
"""The PostgreSQL version from which REINDEX fires event triggers."""

_EXEMPT_KINDS: Final = frozenset(
    {"OBJECT_DATABASE", "OBJECT_ROLE", "OBJECT_TABLESPACE", "OBJECT_PARAMETER_ACL", "OBJECT_EVENT_TRIGGER"}
)
"""Objects that all databases share, and event triggers themselves, so that a broken one can always be dropped."""
_WITHOUT_COMMANDS: Final = ("OBJECT_COLUMN", "OBJECT_LARGEOBJECT", "OBJECT_PARAMETER_ACL")


def _tags_of(*, exempt: bool) -> set[str]:
    kinds = [kind for kind in KINDS if kind.syntax and kind.syntax not in _WITHOUT_COMMANDS]
    words = [kind.keywords or kind.word.upper() for kind in kinds if (kind.syntax in _EXEMPT_KINDS) == exempt]
    return {f"{verb} {word}" for verb in ("CREATE", "ALTER", "DROP") for word in words}


_FIRING: Final = _tags_of(exempt=False) | {
    *("ALTER DEFAULT PRIVILEGES", "ALTER LARGE OBJECT", "COMMENT", "CREATE TABLE AS", "DROP OWNED", "GRANT"),
    *("IMPORT FOREIGN SCHEMA", "REFRESH MATERIALIZED VIEW", "REVOKE", "SECURITY LABEL", "SELECT INTO"),
    *("CREATE USER MAPPING", "ALTER USER MAPPING", "DROP USER MAPPING"),
}
_REWRITING: Final = frozenset({"ALTER TABLE", "ALTER MATERIALIZED VIEW", "ALTER TYPE"})
_NEVER_FIRING: Final = _tags_of(exempt=True) | {
    *("ALTER SYSTEM", "ANALYZE", "BEGIN", "CALL", "CHECKPOINT", "CLOSE", "CLOSE CURSOR", "CLOSE CURSOR ALL", "CLUSTER"),
    *("COMMIT", "COMMIT PREPARED", "COPY", "COPY FROM", "DEALLOCATE", "DEALLOCATE ALL", "DECLARE CURSOR", "DELETE"),
    *("DISCARD", "DISCARD ALL", "DISCARD PLANS", "DISCARD SEQUENCES", "DISCARD TEMP", "DO", "EXECUTE", "EXPLAIN"),
    *("FETCH", "GRANT ROLE", "INSERT", "LISTEN", "LOAD", "LOCK TABLE", "MERGE", "MOVE", "NOTIFY", "PREPARE"),
    *("PREPARE TRANSACTION", "REASSIGN OWNED", "REINDEX", "RELEASE", "RESET", "REVOKE ROLE", "ROLLBACK"),
    *("ROLLBACK PREPARED", "SAVEPOINT", "SELECT", "SET", "SET CONSTRAINTS", "SHOW", "START TRANSACTION"),
    *("TRUNCATE TABLE", "UNLISTEN", "UPDATE", "VACUUM"),
}


def _fires(tag: str, version: int) -> bool:
    return tag in _FIRING or (tag == "REINDEX" and version >= REINDEX_SINCE)


def fires_triggers(statement: Node, version: int) -> bool:
    """Whether a utility statement fires event triggers, in a database that reports this PostgreSQL version."""
    ((name, node),) = statement.items()
    is_exempt = node.get("objtype") in _EXEMPT_KINDS and name != "AlterExtensionContentsStmt"
    return _fires(command_name(statement), version) and not is_exempt


def check_tag(event: str, written: str, version: int) -> None:
    """Check a value of WHEN TAG IN. Raises: 42601 if it is not a command tag, 0A000 if it never causes the event."""
    tag = written.upper()
    if tag in _REWRITING if event == REWRITE else _fires(tag, version):
        return
    if event != REWRITE and tag not in _NEVER_FIRING:
        raise QueryError(f'filter value "{written}" not recognized for filter variable "tag"', "42601")
    raise QueryError(f"event triggers are not supported for {written}", "0A000")
