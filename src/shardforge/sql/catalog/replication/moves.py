"""Defines the names of the objects with which `shardforge migrate` moves a PostgreSQL database into this cluster.

The migration uses logical replication: a publication and a slot at the source, and a subscription here. Both the
command and the subscription's worker need these names.
"""

from typing import Final

MOVE: Final = "shardforge_migration"
"""The name of the subscription and of a schema in this cluster, and of the publication at the source."""
INSERTS: Final = f"{MOVE}_inserts"
"""The insert-only publication for tables without a replica identity.

Publishing their updates would make the application's UPDATE statements fail.
"""
DROP_TRIGGERS: Final = f"DROP FUNCTION IF EXISTS {MOVE}.note_rows, {MOVE}.note_stranger CASCADE"
"""Drops the triggers that record writes to this cluster's tables during a migration (`migration.workspace`)."""


def comparison_slot(slot: str) -> str:
    """The name of a second slot, which retains the changes made since the two sides were compared."""
    return f"{slot}_compared"
