"""Access control lists in text form: the default privileges of the owner and PUBLIC, and aclexplode.

An item has the form `grantee=privileges/grantor`. The grantee is empty for PUBLIC, and a `*` marks a privilege held
with the grant option.

Source: PostgreSQL 15, src/backend/utils/adt/acl.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.grants import DEFAULTS, MAINTAIN, MAINTAIN_SINCE, PRIVILEGES
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.values import Array

_ITEM: Final = re.compile(r'("(?:[^"]|"")*"|\w*)=((?:[a-zA-Z]\*?)*)/("(?:[^"]|"")*"|\w+)')


@implements("acldefault_sql", context=True)
def acldefault(context: EvalContext, kind: str, owner: int) -> Array:
    """The access list of an object on which nothing was granted or revoked."""
    if kind not in DEFAULTS:
        raise QueryError(f"unrecognized object type abbreviation: {kind}", "XX000")
    everybody, owners = DEFAULTS[kind]
    if kind == "r" and context.catalog.snapshot.database.postgresql_version >= MAINTAIN_SINCE:
        owners += MAINTAIN
    name = context.catalog.regrole_out(owner)
    items = [f"{grantee}={may}/{name}" for grantee, may in (("", everybody), (name, owners)) if may]
    return Array(items)


@implements("aclexplode", context=True)
def aclexplode(context: EvalContext, items: Array) -> Iterator[tuple[int, int, str, bool]]:
    """Yield one row per privilege: grantor, grantee, privilege name, and whether it has the grant option."""
    for item in items.elements:
        parts = _ITEM.fullmatch(item)
        if parts is None:
            raise QueryError(f'invalid input syntax for type aclitem: "{item}"', "22P02")
        grantee, privileges, grantor = parts.groups()
        grantee_oid = context.catalog.regrole_in(grantee) if grantee else 0
        grantor_oid = context.catalog.regrole_in(grantor)
        for letter, grantable in re.findall(r"([a-zA-Z])(\*?)", privileges):
            yield grantor_oid, grantee_oid, PRIVILEGES[letter], bool(grantable)
