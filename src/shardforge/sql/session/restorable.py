"""The session state, beside settings and the transaction, that is restored when another node leads.

The gateway is told whenever it changes, and names it to the next leader (`claims`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.parse import parse
from shardforge.sql.session import temporary
from shardforge.sql.session.commands import prepared_sql

if TYPE_CHECKING:
    from shardforge.sql.session.session import Session

COUNT_MAX: Final = 256
"""The most statements, and advisory locks: each change sends them all. A session with more ends with its leader."""
TEXT_MAX: Final = 1 << 18
"""Characters of all statements."""


class Restorable(msgspec.Struct, frozen=True, array_like=True):
    """The restorable state of one session."""

    statements: tuple[tuple[str, tuple[int, ...]], ...] = ()
    """The statements of PREPARE: the text and the parameter types of each."""
    locks: tuple[tuple[bytes, int, int], ...] = ()
    """Advisory locks of the session: the key, how often it is held exclusively, and how often shared."""
    schema: int = 0
    """The oid of the temporary schema."""

    @property
    def has_claims(self) -> bool:
        """Whether the next leader gives something to others, or drops it, unless the session comes soon."""
        return bool(self.locks or self.schema)


NOTHING: Final = Restorable()


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """A session's restorable state, and where the session had it last."""

    restorable: Restorable = NOTHING
    term: int = 0
    process_id: int = 0


def restorable_of(session: Session, *, committed: bool = False) -> Restorable | None:
    """None: the session has what it cannot take along. `committed`: without what its transaction has defined."""
    # A listener could miss notifications that the lost leader had not sent yet. Its end tells it so.
    if session.channels.wanted or any(cursor.hold for cursor in session.cursors.values()):
        return None
    statements = tuple([(one.text, one.parameter_types) for one in session.prepared.values() if one.by_sql])
    locks = session.advisory.counted(COUNT_MAX + 1)
    if max(len(statements), len(locks)) > COUNT_MAX or sum([len(text) for text, _ in statements]) > TEXT_MAX:
        return None
    schema = temporary.oid_of(session, committed=committed)
    return Restorable(statements, locks, schema) if statements or locks or schema else NOTHING


def restore(session: Session, claim: Claim) -> None:
    """Give a new session what can be given of a claim. The gateway sees what is missing, and ends it then."""
    if claim.restorable.locks and session.instance.claims.admits(claim.term, claim.process_id):
        session.advisory.restore(claim.restorable.locks)
    with suppress(QueryError):  # a table that a statement names may be gone
        for text, types in claim.restorable.statements:
            prepared_sql.define(session, parse(text)[0], types)
            yield_point()
