"""The definitions that nodes of the previous release must not read (docs/design/upgrades.md). PURE.

Such a node ignores the fields that it does not know, and drops them when it writes the descriptor again.
Invariant: no descriptor that the previous release can make has a new feature, so each can still be changed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from shardforge.encoding.storedtypes import element_of
from shardforge.errors import QueryError
from shardforge.sql.catalog.collations import order_of
from shardforge.sql.catalog.descriptors import CompositeType, Database, Domain, Routine, Table, View
from shardforge.sql.catalog.snapshot import Descriptor
from shardforge.sql.catalog.typenames import expressions_of, has_whole_row
from shardforge.sql.types import oids
from shardforge.sql.types.collation.orders import is_deterministic
from shardforge.sql.types.registry import format_type
from shardforge.versions import ClusterVersion, VersionGate

SINCE: Final = ClusterVersion.V0_5
_NEW_IN_COLUMNS: Final = (oids.ACLITEM, oids.JSONPATH, oids.PG_NODE_TREE, oids.REFCURSOR, oids.TID)
_INSERTS_DEFAULTS: Final = re.compile(r"INSERT INTO [^(']* DEFAULT VALUES")
_XML_CALL: Final = re.compile(
    r"""'[^']*'|"[^"]*"|"""  # a constant or a name may contain any of the words
    r"(?<![\w$])(xpath|xpath_exists|xmlexists|xmlroot) ?\(",
    re.IGNORECASE,
)


def new_feature(descriptor: Descriptor) -> str:
    """The name of a feature in a definition that the previous release lacks; "" if there is none."""
    return next(_features(descriptor), "")


def require_version(gate: VersionGate, descriptor: Descriptor) -> None:
    """Raises: 55000 if the cluster may have a node that would misread the definition."""
    if not gate.allows(SINCE) and (feature := new_feature(descriptor)):
        raise QueryError(
            f'"{descriptor.name}" cannot use {feature} until the cluster\'s version is {SINCE.label}',
            "55000",
            hint="Finish the upgrade of all nodes, and reset cluster.hold_version.",
        )


def _features(descriptor: Descriptor) -> Iterator[str]:
    if isinstance(descriptor, Database) and descriptor.connection_limit >= 0:
        yield "a CONNECTION LIMIT"
    if isinstance(descriptor, Domain) and order_of(descriptor.collation):
        yield "the collation of a language"
    if isinstance(descriptor, CompositeType) and any(order_of(field.collation) for field in descriptor.columns):
        yield "a field with the collation of a language"
    if isinstance(descriptor, Table | CompositeType):
        types = (element_of(column.type_oid) or column.type_oid for column in descriptor.columns)
        yield from (f"a column of type {format_type(oid)}" for oid in types if oid in _NEW_IN_COLUMNS)
    if isinstance(descriptor, Table | View):
        actions = (action for rule in descriptor.rules for action in rule.actions)
        yield from ("DEFAULT VALUES in a rule" for action in actions if _INSERTS_DEFAULTS.match(action))
    if isinstance(descriptor, Routine) and any(operator.comment for operator in descriptor.operators):
        yield "a comment on an operator"
    if isinstance(descriptor, Table):
        yield from _of_keys(descriptor)
        yield from ("a whole row in a CHECK" for check in descriptor.checks if has_whole_row(check.expression))
    if isinstance(descriptor, Table | Domain):
        calls = (name for text in expressions_of(descriptor) for name in _XML_CALL.findall(text) if name)
        yield from ("XPath or XMLROOT in an expression" for _ in calls)


def _of_keys(table: Table) -> Iterator[str]:
    for index in table.indexes:
        if index.scattered:
            yield "an index that gives its shard key a nondeterministic collation"
        if index.is_primary_key and any(part.sort_keys for part in index.columns):
            yield "a primary key with a nondeterministic collation"
    if table.partitioning is not None and not all(is_deterministic(key.order) for key in table.partitioning.columns):
        yield "a partition key with a nondeterministic collation"
