"""Defines the names of a migration's objects, shared by `shardforge migrate` and its subscription worker."""

from typing import Final

MOVE: Final = "shardforge_migration"
"""The name of the subscription and of a schema in this cluster, and of the publication at the source."""
INSERTS: Final = f"{MOVE}_inserts"
"""The insert-only publication for tables without a replica identity.

Publishing their updates would make the application's UPDATE statements fail.
"""
DROP_TRIGGERS: Final = f"DROP FUNCTION IF EXISTS {MOVE}.note_rows, {MOVE}.note_stranger CASCADE"


def comparison_slot(slot: str) -> str:
    """The name of a second slot, which retains the changes made since the two sides were compared."""
    return f"{slot}_compared"
