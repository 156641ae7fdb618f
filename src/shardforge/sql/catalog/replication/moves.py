"""The names by which `shardforge migrate` and the worker of its subscription know the parts of a move."""

from typing import Final

MOVE: Final = "shardforge_migration"
"""The subscription and a schema here, and the publication at the source."""
INSERTS: Final = f"{MOVE}_inserts"
"""The publication of tables without a replica identity. One of updates would make the application's own fail."""
DROP_TRIGGERS: Final = f"DROP FUNCTION IF EXISTS {MOVE}.note_rows, {MOVE}.note_stranger CASCADE"


def comparison_slot(slot: str) -> str:
    """The slot beside that of the subscription, which keeps the changes since both sides were compared."""
    return f"{slot}_compared"
