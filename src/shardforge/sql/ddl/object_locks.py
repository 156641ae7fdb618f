"""Which locks keep transactions from changing one object at the same time, and from naming what another drops.

They are table locks on the objects' oids. Who changes an object holds one of `EXCLUSIVE`, or SHARE and its turn (see
`builders_key`). Who names it holds ACCESS SHARE, for which DROP waits.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, product
from typing import Final

from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    PUBLIC_SCHEMA,
    Database,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    View,
)
from shardforge.sql.catalog.expressions.places import all_expressions_of, expressions_of
from shardforge.sql.catalog.expressions.uses import (
    functions_of_operators,
    operators_named,
    relations_named,
    routines_named,
)
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.privileges import roles_named
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.tablelocks import CONFLICTS, TableLockMode

EXCLUSIVE: Final = sum(
    1 << mode
    for mode in TableLockMode
    if mode >= TableLockMode.SHARE_UPDATE_EXCLUSIVE and mode is not TableLockMode.SHARE
)
"""The modes that exclude one another, as bits."""


_AGAINST_SHARE: Final = sum(1 << mode for mode in CONFLICTS[TableLockMode.SHARE])


def builders_key(oid: int) -> int:
    """The key at which the transactions take turns that change a table under SHARE, which two may hold.

    No object has it, and pg_locks does not show it.
    """
    return -(1 << 32 | oid)


def keeps_builders_out(held: dict[int, int], key: int) -> bool:
    """Whether a transaction with these locks need not take its turn: nobody else can hold the table in SHARE mode."""
    return bool(held.get(key, 0) & _AGAINST_SHARE)


def may_change(held: dict[int, int], key: int) -> bool:
    """Whether these locks keep all other transactions from changing an object."""
    modes = held.get(key, 0)
    if modes & 1 << TableLockMode.SHARE:
        return keeps_builders_out(held, key) or builders_key(key) in held
    return bool(modes & EXCLUSIVE)


def lock_key(kind: str, oid: int, database: int) -> int:
    """An object's key among the table locks: its oid, but for the schema that every database has."""
    return database << 32 | oid if kind == "schema" and oid < FIRST_USER_OID else oid


def newly_named(old: Descriptor | None, new: Descriptor) -> set[tuple[str, int]]:
    """(kind, oid) of what an object begins to rely on. The system's objects are left out."""
    found = _named_by(new) - (set() if old is None else _named_by(old))
    before = [] if old is None else list(_queries(old))
    for query in _queries(new):
        if query not in before:  # another query may read other columns of the same relations
            found |= {("relation", oid) for oid in query.depends_on}
            found |= {("routine", oid) for oid in query.depends_on_routines} if isinstance(query, View) else set()
    found = {(kind, oid) for kind, oid in found if oid >= FIRST_USER_OID or oid == PUBLIC_SCHEMA}
    # DROP OPERATOR locks the function, which may be built in, or one that the object has called before.
    return found | {("routine", function) for function, _ in _operators(new) - _operators(old)}


def _operators(descriptor: Descriptor | None) -> set[tuple[int, int]]:
    """The users' operators in an object's expressions, each behind the functions that it may call."""
    texts = all_expressions_of(descriptor)
    return {pair for text in texts for pair in product(functions_of_operators(text), operators_named(text))}


def _named_by(descriptor: Descriptor) -> set[tuple[str, int]]:
    """The schema and the roles that an object names, and what its expressions and triggers do."""
    defaults = descriptor.default_acls if isinstance(descriptor, Database) else ()
    found = {("role", oid) for oid in roles_named(descriptor)} | {("schema", entry.schema) for entry in defaults}
    if not isinstance(descriptor, Role | Database | Schema):
        found.add(("schema", descriptor.schema_id))
    if isinstance(descriptor, Table | View):
        found |= {("routine", trigger.routine) for trigger in descriptor.triggers}
    elif isinstance(descriptor, Sequence) and descriptor.owned_by is not None:
        found.add(("relation", descriptor.owned_by[0]))
    elif isinstance(descriptor, Routine) and descriptor.uses is not None:
        found |= {("relation", oid) for oid in descriptor.uses.relations}
        found |= {("routine", oid) for oid in descriptor.uses.others}
    for text in expressions_of(descriptor):
        found |= {("relation", oid) for oid in relations_named(text)}
        found |= {("routine", oid) for oid in routines_named(text)}
    return found


def _queries(descriptor: Descriptor) -> Iterator[View | Rule]:
    """The queries of a view, a materialized view or a table's policies, and the rules."""
    if isinstance(descriptor, Table | View):
        yield from descriptor.rules
    if isinstance(descriptor, View):
        yield descriptor
    elif isinstance(descriptor, Table):
        conditions = chain.from_iterable((policy.using, policy.check) for policy in descriptor.policies)
        yield from (query for query in (descriptor.query, *conditions) if query is not None)
