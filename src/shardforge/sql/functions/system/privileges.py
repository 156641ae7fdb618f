"""Access control lists in text form: default privileges, and the functions that build, split and hash items.

An item has the form `grantee=privileges/grantor`. The grantee is empty for PUBLIC, and a `*` marks a privilege held
with the grant option.

Source: PostgreSQL 15, src/backend/utils/adt/acl.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.grants import DEFAULTS, MAINTAIN, MAINTAIN_SINCE, PRIVILEGES, Grant
from shardforge.sql.catalog.privileges import item_text
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.hashing import signed_hash
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array
from shardforge.versions import ClusterVersion

_ITEM: Final = re.compile(r'("(?:[^"]|"")*"|\w*)=((?:[a-zA-Z]\*?)*)/("(?:[^"]|"")*"|\w+)')
_LETTERS: Final = "arwdDxtXUCTcsAm"
"""The privileges in the order of their bits, which is also the order in which an item lists them."""
_LETTER_OF: Final = {name: letter for letter, name in PRIVILEGES.items()} | {"TEMP": "T"}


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
        grantor, grantee, privileges = _parsed(context, item)
        for letter, grantable in privileges:
            yield grantor, grantee, PRIVILEGES[letter], bool(grantable)


def _parsed(context: EvalContext, item: str) -> tuple[int, int, list[tuple[str, str]]]:
    """Split an item into grantor, grantee and privileges. Each privilege is a letter and "*" or ""."""
    parts = _ITEM.fullmatch(item)
    if parts is None or not set(parts[2]) <= {*_LETTERS, "*"}:
        raise QueryError(f'invalid input syntax for type aclitem: "{item}"', "22P02")
    grantee, privileges, grantor = parts.groups()
    grantee_oid = context.catalog.regrole_in(grantee) if grantee else 0
    return context.catalog.regrole_in(grantor), grantee_oid, re.findall(r"([a-zA-Z])(\*?)", privileges)


@implements("makeaclitem", context=True, since=ClusterVersion.V0_7)
def makeaclitem(context: EvalContext, grantee: int, grantor: int, privileges: str, grantable: bool) -> str:
    """Build an item. As in PostgreSQL 16 and later, `privileges` can be a comma-separated list."""
    letters = set()
    for name in map(str.strip, privileges.split(",")):
        if name.upper() not in _LETTER_OF:
            raise QueryError(f'unrecognized privilege type: "{name}"', "22023")
        letters.add(_LETTER_OF[name.upper()])
    rights = "".join(letter for letter in _LETTERS if letter in letters)
    return item_text(context.catalog.snapshot, Grant(grantee, rights, grantor, rights if grantable else ""))


@implements("hash_aclitem", "hash_aclitem_extended", context=True, since=ClusterVersion.V0_7)
def hash_aclitem(context: EvalContext, item: str, seed: int | None = None) -> int:
    """The 32-bit sum of an item's roles and privilege bits. A nonzero seed hashes that sum."""
    grantor, grantee, privileges = _parsed(context, item)
    bits = 0
    for letter, grantable in privileges:
        bits |= (0x10001 if grantable else 1) << _LETTERS.index(letter)
    total = (bits + grantor + grantee) % 2**32
    if seed is None:
        return total - 2**32 if total >= 2**31 else total
    return signed_hash(total, oids.OID, seed) if seed else total
