"""Finds the assigned values that can be NULL even though their column's domain forbids NULL.

An outer join can produce NULL in a column of a NOT NULL domain. If INSERT ... SELECT assigns that value to a column of
the same domain, PostgreSQL stores it without checking the domain again. To match that, this pass runs after a DML
statement is bound and records the exempt values as *null paths*: the field offsets that lead to each exempt part of a
value (`expressions/domain_nulls.py`).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.expressions.declared_domains import Domains
from shardforge.sql.bind.expressions.domain_nulls import NullPaths, passing_nulls
from shardforge.sql.bind.expressions.domains import in_domains
from shardforge.sql.bind.scope import Scope
from shardforge.sql.catalog.keyspace import column_of


def with_null_paths(scope: Scope, change: tree.Change) -> tree.Change:
    """Annotate a DML node with the positions at which its new rows can be NULL despite a domain."""
    changes = change.changes if isinstance(change, tree.Merge) else (change,)
    if not any(column.domain or column.type_oid in RECORD_OIDS for one in changes for column in one.table.columns):
        return change
    domains = Domains(scope, checked=True)
    domains.note(walk.nodes(change))
    if isinstance(change, tree.Merge):
        domains.note(walk.nodes(change.merged))  # the clauses use the source column ids for merged rows
        return replace(change, changes=tuple(_with_paths(scope, domains, one) for one in change.changes))
    annotated: tree.Change = _with_paths(scope, domains, change)
    return annotated


def _with_paths(scope: Scope, domains: Domains, change: Any) -> Any:
    def paths_of(values: Iterable[tuple[int, Any]]) -> dict[int, NullPaths]:
        columns = ((column_of(change.table, attnum), value) for attnum, value in values)
        found = {column.id: domains.null_paths(value, column.type_oid, column.domain) for column, value in columns}
        return {attnum: paths for attnum, paths in found.items() if paths}

    if isinstance(change, tree.Update):
        return replace(change, null_paths=tuple(paths_of(change.assignments).items()))
    if not isinstance(change, tree.Insert):
        return change
    inserted, conflict = paths_of(zip(change.targets, change.source_columns, strict=False)), change.conflict
    if conflict is not None and conflict.assignments is not None:
        # A NULL allowed in inserted rows would also be allowed in updated ones, so check the assignment separately.
        assignments, assigned = dict(conflict.assignments), paths_of(conflict.assignments)
        for attnum in inserted.keys() & assignments.keys():
            checked = in_domains(scope.shared, assignments[attnum], column_of(change.table, attnum).domain)
            assignments[attnum] = passing_nulls(checked, assigned.get(attnum, frozenset()), assignments[attnum])
        conflict = replace(conflict, assignments=tuple(assignments.items()), null_paths=tuple(assigned.items()))
    return replace(change, conflict=conflict, null_paths=tuple(inserted.items()))
