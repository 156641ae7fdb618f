"""Prepares the statements of a script one by one, because each may change what the later ones mean."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import free_later, yield_point
from shardforge.sql.parse import Statement, parse
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.lookup import Request, find
from shardforge.sql.session.preparing.shared_plans import prepare_sent
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.control import check_failed_block

TREE_WEIGHT: Final = 20
"""Freeing the tree of a short statement takes as long as freeing this number of rows."""


class _Script(list[Statement]):
    """The parsed statements of a text. A long list is freed little by little, whichever way the script ends."""

    __slots__ = ()

    def __del__(self) -> None:
        free_later(self, TREE_WEIGHT)


async def statements(session: SessionState, text: str) -> AsyncIterator[Prepared]:
    """Yield the statements of a script, each prepared just before it runs."""
    single = find(session, Request(text, ()))
    if single is not None:
        yield single
        return
    parsed = _Script(parse(text, with_literal_rows=True))
    if parsed:
        check_failed_block(session, parsed[0].node)
    for statement in parsed:
        yield_point()
        try:
            known = find(session, Request(statement.text, ())) if len(parsed) > 1 and statement.marked is None else None
            own = text if len(parsed) == 1 else statement.text
            prepared = known or prepare_sent(session, Request(own, ()), statement)
        except QueryError as error:
            if error.position:
                error.position += statement.offset  # the client counts from the beginning of the script
            raise
        session.in_script = len(parsed) > 1
        yield prepared
