"""What a session gives up after its last transaction."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

from shardforge.sql.session import temporary
from shardforge.sql.session.plan_cache.prepared import release_all

if TYPE_CHECKING:
    from shardforge.sql.session.session import Session


async def leave(session: Session) -> None:
    """Give up advisory locks, channels, statements and temporary tables. Each goes also if one before it fails."""
    with ExitStack() as leaving:
        leaving.callback(temporary.leave, session)
        leaving.callback(session.instance.remove, session)
        leaving.callback(session.channels.close)
        leaving.callback(release_all, session.prepared)
        await session.advisory.leave()
