"""Which locks keep transactions from changing one object at the same time, and from naming what another drops.

They are table locks on the objects' oids. Who changes an object holds one of `EXCLUSIVE`. Who names it holds ACCESS
SHARE, for which DROP waits.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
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
from shardforge.sql.catalog.privileges import roles_named
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.catalog.typenames import expressions_of, relations_named, routines_named

EXCLUSIVE: Final = sum(
    1 << mode
    for mode in TableLockMode
    if mode >= TableLockMode.SHARE_UPDATE_EXCLUSIVE and mode is not TableLockMode.SHARE
)
"""The modes that exclude one another, as bits."""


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
    return {(kind, oid) for kind, oid in found if oid >= FIRST_USER_OID or oid == PUBLIC_SCHEMA}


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
