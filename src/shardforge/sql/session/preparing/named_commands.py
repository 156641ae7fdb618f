"""Shares one parse tree among commands that differ only in a trailing savepoint or cursor name.

Django and asyncpg never reuse such a name, so a plan cache lookup by the full text would always miss. The command is
therefore also cached without the name: `RELEASE SAVEPOINT "s14_x7"` is found under `RELEASE SAVEPOINT`, and `s14_x7` is
substituted into the cached tree.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.sql.parse import Statement
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.state import SessionState

_NAMED: Final = re.compile(
    r"""
    ( (?: (?:release\ | rollback\ to\ )? savepoint | release | rollback\ to
        | close | fetch\ (?:forward\ )? (?:[0-9]+|all) \ from ) \  )
    (?: "([\w-]{1,63})" | (?=[a-z_]+[0-9]) (\w{1,63}) ) ;?
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)
"""Matches a command and its name.

An unquoted name must contain a digit, which rules out keywords. A name of over 63 characters does not match, because
the parser must truncate it and send a notice.
"""
_NAME_FIELDS: Final = {"TransactionStmt": "savepoint_name", "ClosePortalStmt": "portalname", "FetchStmt": "portalname"}


def keep(session: SessionState, text: str, prepared: Prepared) -> None:
    """If the command has one of these forms, cache it for use with other names."""
    found = _NAMED.fullmatch(text)
    if found is not None:
        session.instance.plans.commands.put((found[1], session.database), prepared)


def find(session: SessionState, text: str) -> Prepared | None:
    """Return the command for this text, if one that differs only in its name is cached."""
    found = _NAMED.fullmatch(text)
    if found is None:
        return None
    known = session.instance.plans.commands.get((found[1], session.database))
    if known is None:
        return None
    name: str = found[2] or found[3].lower()
    ((kind, fields),) = known.node.items()
    cursor = session.cursors.get(name) if kind == "FetchStmt" else None
    statement = Statement({kind: {**fields, _NAME_FIELDS[kind]: name}}, text.removesuffix(";"))
    return Prepared(statement, known.kind, (), None if cursor is None else cursor.columns, None, known.dependencies)
