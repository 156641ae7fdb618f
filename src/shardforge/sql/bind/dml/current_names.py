"""Updates the target column and constraint names of a stored INSERT, UPDATE or MERGE to their current names.

A rule or routine body is stored with the names that it was written with, and a column or constraint may have been
renamed since. Its definition maps each written name to the object, which has the current name. `bind_change` applies
this before it binds the statement.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.sql.bind.definitions import Definition, Node, definition_of, relation_of
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot

_DONE: Final = "has_current_names"
_CLAUSES: Final = (
    "cols",
    "targetList",
    "onConflictClause",
    "infer",
    "indexElems",
    "mergeWhenClauses",
    "MergeWhenClause",
    "ResTarget",
    "IndexElem",
)
"""The parse tree keys that lead from a statement node to its target column and constraint names."""


def with_current_names(catalog: CatalogSnapshot, path: Sequence[str], node: Node) -> Node:
    """A copy of an unwrapped statement node with current names. Its expression nodes keep their identity."""
    definition = definition_of(node)
    needs_renaming = definition.has_bindings and "relation" in node and _DONE not in node
    relation = relation_of(catalog, node["relation"], path) if needs_renaming else None
    if not isinstance(relation, Table | View):
        return node

    def visit(part: Node) -> Node:
        if "name" in part:
            return _written(catalog, definition, relation, part)
        if "conname" in part and isinstance(relation, Table):
            return {**part, "conname": _current_constraint_name(definition, relation, part["conname"])}
        below = {key: part[key] for key in _CLAUSES if key in part}
        return part | {
            key: list(map(visit, one)) if isinstance(one, list) else visit(one) for key, one in below.items()
        }

    return visit(node) | {_DONE: True}


def _written(catalog: CatalogSnapshot, definition: Definition, relation: Table | View, target: Node) -> Node:
    """Rename a target column and its fields. An unknown name is left for the binder to reject."""
    column = definition.column(relation, target["name"])
    if column is None:
        return target
    steps, type_oid = [], column.type_oid
    for step in target.get("indirection", ()):
        row = catalog.row_type(element_of(type_oid) or type_oid) if "String" in step else None
        field = None if row is None else definition.column(row, step["String"]["sval"])
        steps.append(step if field is None else {"String": {"sval": field.name}})
        type_oid = type_oid if field is None else field.type_oid
    return {**target, "name": column.name} | ({"indirection": steps} if steps else {})


def _current_constraint_name(definition: Definition, table: Table, name: str) -> str:
    known = definition.recall(Sort.CONSTRAINT, (name,), (table.type_oid,))
    for index in table.indexes:
        if index.name == name if known is None else index.constraint_oid == known.oid:
            definition.record(Binding(Sort.CONSTRAINT, (name,), (table.type_oid,), oid=index.constraint_oid))
            return index.name
    return name
