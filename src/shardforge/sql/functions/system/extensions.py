"""Functions for extension authors.

Source: PostgreSQL 15, sections 38.17.3 and 38.17.4.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.extensions.folder import Folder
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements


@implements("pg_extension_config_dump", context=True)
def config_dump(context: EvalContext, relation: int, condition: str) -> str:
    """Mark a member table's rows that satisfy a WHERE clause, or a sequence's position, to be included in dumps."""
    wait_here(context.session.include_in_dumps(relation, condition))
    return ""


@implements("pg_extension_update_paths", context=True)
def update_paths(context: EvalContext, name: str) -> Iterator[tuple[str, str, str | None]]:
    """Yield each pair of an extension's versions, with the update path between them."""
    node = context.session.virtual_context()
    package = wait_here(Folder(node.live.now).package(name))
    for source in package.versions:
        paths = package.paths_from(source)
        for target in package.versions:
            if target != source:
                yield source, target, "--".join(paths[target]) if target in paths else None
