"""Defines the locks that serialize changes to a catalog object and protect references to it from DROP.

Objects of every kind are locked through the table lock manager, with their oid as the key. A transaction that changes
an object holds one of the `EXCLUSIVE` modes. CREATE INDEX holds only SHARE, which does not conflict with itself, so it
also locks a second key, `builders_key`. A transaction that adds a reference to the object holds ACCESS SHARE, which
blocks DROP.

`context.Ddl` takes these locks. Throughout, `held` maps each key that a transaction has locked to a bit mask of modes.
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
from shardforge.sql.catalog.expressions.contexts import all_expressions_of, expressions_of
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
"""Bit mask of the lock modes that all conflict with one another."""


_CONFLICTS_WITH_SHARE: Final = sum(1 << mode for mode in CONFLICTS[TableLockMode.SHARE])


def builders_key(oid: int) -> int:
    """The lock key that serializes transactions which change a table while holding only SHARE.

    It is needed because SHARE does not conflict with itself. The key belongs to no object, and pg_locks hides it.
    """
    return -(1 << 32 | oid)


def blocks_index_builds(held: dict[int, int], key: int) -> bool:
    """Whether the `held` locks conflict with SHARE, which makes locking `builders_key` unnecessary."""
    return bool(held.get(key, 0) & _CONFLICTS_WITH_SHARE)


def may_change(held: dict[int, int], key: int) -> bool:
    """Whether the `held` locks prevent all other transactions from changing an object."""
    modes = held.get(key, 0)
    if modes & 1 << TableLockMode.SHARE:
        return blocks_index_builds(held, key) or builders_key(key) in held
    return bool(modes & EXCLUSIVE)


def lock_key(kind: str, oid: int, database: int) -> int:
    """An object's lock key, which is normally its oid.

    Built-in schemas have the same oid in every database, so their keys also include `database`.
    """
    return database << 32 | oid if kind == "schema" and oid < FIRST_USER_OID else oid


def new_references(old: Descriptor | None, new: Descriptor) -> set[tuple[str, int]]:
    """The objects that `new` depends on and `old` did not, as (kind, oid). System objects are omitted."""
    found = _referenced_by(new) - (set() if old is None else _referenced_by(old))
    before = [] if old is None else list(_queries(old))
    for query in _queries(new):
        if query not in before:  # a changed query may read other columns of the same relations
            found |= {("relation", oid) for oid in query.depends_on}
            found |= {("routine", oid) for oid in query.depends_on_routines} if isinstance(query, View) else set()
    found = {(kind, oid) for kind, oid in found if oid >= FIRST_USER_OID or oid == PUBLIC_SCHEMA}
    # DROP OPERATOR locks the operator's function, so include it even if it is built in or was already referenced.
    return found | {("routine", function) for function, _ in _operators(new) - _operators(old)}


def _operators(descriptor: Descriptor | None) -> set[tuple[int, int]]:
    """The user-defined operators in an object's expressions, each paired with every function that may implement it."""
    texts = all_expressions_of(descriptor)
    return {pair for text in texts for pair in product(functions_of_operators(text), operators_named(text))}


def _referenced_by(descriptor: Descriptor) -> set[tuple[str, int]]:
    """The schema and roles that an object references, and the objects that its expressions and triggers use."""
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
    """Yield a relation's rules and its queries: those of a view, a materialized view or a table's policies."""
    if isinstance(descriptor, Table | View):
        yield from descriptor.rules
    if isinstance(descriptor, View):
        yield descriptor
    elif isinstance(descriptor, Table):
        conditions = chain.from_iterable((policy.using, policy.check) for policy in descriptor.policies)
        yield from (query for query in (descriptor.query, *conditions) if query is not None)
