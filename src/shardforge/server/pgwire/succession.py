"""How a client goes on when its leader leads no more, be that its own node or another one.

Its session ends, and what another leader has to know of it is kept. The client is logged in there, and notices nothing
but the time that it takes. A transaction that was under way is replayed (`replay`), if another node held it. Otherwise
it is lost, which the client is told once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec

from shardforge.errors import ConsensusError
from shardforge.scheduler.cleanup import undone_by
from shardforge.server.pgwire.attachment import session_anew
from shardforge.server.pgwire.forwarding import Forwarding
from shardforge.server.pgwire.frontend import parse_body
from shardforge.server.pgwire.greeting import Greeting, SavedSession
from shardforge.server.pgwire.journal import Journal
from shardforge.server.pgwire.upstream import Upstream
from shardforge.server.sessions import Sessions
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.remote.transaction import LeaderLostError
from shardforge.sql.session.restorable import Claim, restorable_of
from shardforge.sql.session.session import Session
from shardforge.sql.types.encodings import UTF8

LEADERS_MAX: Final = 5
"""How many a session tries, one after the other, before it ends."""


def may_go_on(session: Session) -> bool:
    """Whether a client can have another session, at another leader, in place of this one."""
    if session.instance.reads_past or session.settings.client_encoding != UTF8:
        return False
    return restorable_of(session) is not None


def has_begun(session: Session) -> bool:
    """Whether the session's block has come further than BEGIN."""
    started = session.open_transaction is not None or session.overlay is not None
    return started or bool(session.settings.mark() or session.savepoints or session.cursors)


async def save_own_session(
    session: Session, empty: Iterable[str], close: Callable[[], Awaitable[None]], *, skipping: bool, lost: bool
) -> SavedSession:
    """`close` a session that this node holds for a client of its own. `empty`: names of statements without a text."""
    statements = {name.encode(): parse_body(name, "", ()) for name in empty}
    for name, prepared in session.prepared.items():
        if not prepared.by_sql:
            statements[name.encode()] = parse_body(name, prepared.text, prepared.declared_types)
    restorable = restorable_of(session, committed=True)
    assert restorable is not None, "`may_go_on`"
    status, claim = session.status, Claim(restorable, session.instance.catalog.term, session.process_id)
    await close()
    session.settings.end_transaction(committed=False)
    journal = Journal(statements, status, skipping=skipping)
    return SavedSession(session.settings.values(), journal, status, skipping, lost=lost, claim=claim)


async def successor(
    sessions: Sessions, forwarding: Forwarding | None, before: Greeting, saved: SavedSession
) -> Greeting:
    """The client's session at the present leader. Raises DatabaseError."""
    claimants, there = sessions.claimants, asyncio.get_running_loop().create_future()
    if saved.claim.restorable.has_claims:
        claimants.add(there)
    try:
        for _ in range(LEADERS_MAX - 1):
            with suppress(LeaderLostError):  # this one has just ceased to lead, too
                return await _logged_in(sessions, forwarding, before, saved)
        return await _logged_in(sessions, forwarding, before, saved)
    finally:
        claimants.discard(there)
        there.set_result(None)


async def _logged_in(
    sessions: Sessions, forwarding: Forwarding | None, before: Greeting, saved: SavedSession
) -> Greeting:
    origin = before.origin
    assert forwarding is not None, "it has come to this node itself"
    assert origin is not None, "so has its start-up packet"
    ended = before.session
    ticketed = msgspec.structs.replace(origin, ticket=before.ticket, schema=saved.claim.restorable.schema)
    session, attachment = await session_anew(sessions, forwarding, ticketed, ended.process_id, ended.secret)
    with attachment.upstream.closed_on_error():
        await undone_by(_resume(session, attachment.upstream, saved), session.close)
    return Greeting(before.user, before.database, before.host, session, origin, attachment, saved, before.ticket)


async def _resume(session: RemoteSession, upstream: Upstream, saved: SavedSession) -> None:
    if not saved.journal.empty and not upstream.replays:
        raise ConsensusError("the node that leads now is of an earlier version", "57P01", hint="Connect again.")
    session.status = saved.status
    await session.resume(saved.settings, saved.draws, saved.began_us, saved.claim)
    if session.restorable != saved.claim.restorable:
        raise ConsensusError(
            "terminating connection because it has lost advisory locks, temporary tables or prepared statements",
            "57P01",
            detail="The connection to the node that leads the cluster was broken.",
            hint="Connect again.",
        )
