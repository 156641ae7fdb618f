"""Binds a definition for the first time, which yields its stored text, its bindings and its dependencies.

A definition is a view, policy, rule or SQL-standard routine body. Its bindings record the object that each name
resolved to. DDL marks the parse trees with `Recording.own`, binds them with `bind`, and then takes the text to store
from `written_out` and the dependencies from `uses`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from shardforge.encoding.storedtypes import is_composite
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import BindEnvironment, bind_statement
from shardforge.sql.bind.definitions import MARK, NewDefinition, Node, marked
from shardforge.sql.bind.meanings import Resolutions
from shardforge.sql.bind.routines import operator_by_oid
from shardforge.sql.bind.tree import BoundStatement
from shardforge.sql.catalog.bindings import Sort
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.routine_parts import Uses
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.stored.rules import reference
from shardforge.sql.types import oids


class Recording:
    """Binds the statements of one view, policy, rule or body."""

    def __init__(self, environment: BindEnvironment, routine: str = "") -> None:
        self.definition = NewDefinition(routine)
        self.environment = environment.for_definition(Resolutions())

    def own(self, tree: Node) -> Node:
        """Copy a tree, marking it so that its names are recorded when it is bound."""
        return marked(_written_out(Resolutions(), tree), self.definition)

    def bind(self, statement: Node) -> BoundStatement:
        """Bind a statement that contains trees from `own`."""
        self.environment.meanings = Resolutions()  # keyed by id(), and earlier nodes may have been freed
        return bind_statement(statement, self.environment)

    def uses(self, types: Iterable[int] = ()) -> Uses:
        """The objects that the definition depends on. `types` are the types of its result."""
        catalog, relations, others = self.environment.catalog, set(), set().union(*map(type_below, types))
        for name in self.definition.bindings().names:
            constant = name.types[0] if name.sort is Sort.CONSTANT else 0
            others |= type_below(constant)
            if constant and name.oid not in self.definition.used_objects:
                continue
            if name.sort is Sort.RELATION or (constant == oids.REGCLASS and catalog.relation_by_id(name.oid)):
                relations.add(name.oid)
            elif name.sort is Sort.TYPE or constant in (oids.REGTYPE, oids.REGCLASS):
                others |= type_below(name.oid) if name.sort is Sort.TYPE or catalog.has_type(name.oid) else set()
            elif name.sort is Sort.OPERATOR:
                operator = operator_by_oid(catalog, name.written[-1], name.oid)
                assert operator is not None, "it was just bound"
                others |= {operator.oprcode} if name.oid in pgdata.EXTENSION_OIDS else {operator.oprcode, name.oid}
            else:
                others.add(name.oid)
        others.update(row.oid for row in self.definition.bindings().rows if is_composite(row.oid))
        others = {oid for oid in others if oid >= FIRST_USER_OID or oid in pgdata.EXTENSION_OIDS}
        columns = self.definition.used_columns
        relations.update(oid for oid, _ in columns if catalog.relation_by_id(oid))
        return Uses(tuple(sorted(relations)), tuple(sorted(columns)), tuple(sorted(others)))


def written_out(environment: BindEnvironment, tree: Node) -> Node:
    """Copy a tree that was just bound, removing its marks, qualifying its columns and expanding `*`.

    The bindings alone would preserve its meaning. Rules and updatable views need the explicit form, because they use
    parts of the tree separately.
    """
    assert environment.meanings is not None, "it was bound as a definition"
    made: Node = _written_out(environment.meanings, tree)
    return made


def _written_out(meanings: Resolutions, node: Any) -> Any:
    if isinstance(node, list):
        return [done for item in node for done in _entries(meanings, item)]
    if not isinstance(node, dict):
        return node
    yield_point()
    for names in meanings.qualified.get(id(node.get("ColumnRef")), ()):
        if node["ColumnRef"]["fields"][-1] == {"String": {"sval": names[-1]}}:  # otherwise an output name changes
            return reference(*names)
    return {key: _written_out(meanings, value) for key, value in node.items() if key != MARK}


def _entries(meanings: Resolutions, item: Any) -> list[Any]:
    """An entry of a list, or the entries that its `*` expands to."""
    if not isinstance(item, dict):
        return [item]
    value = item["ResTarget"].get("val", {}) if "ResTarget" in item else item
    star, fields = id(value.get("ColumnRef")), meanings.fields.get(id(value.get("A_Indirection")))
    if star in meanings.stars and star in meanings.qualified:
        values = [reference(*names) for names in meanings.qualified[star]]
    elif fields is not None and len(set(fields)) == len(fields):
        row = _written_out(meanings, value["A_Indirection"])
        steps = row["indirection"][:-1]
        values = [{"A_Indirection": {**row, "indirection": [*steps, {"String": {"sval": name}}]}} for name in fields]
    else:
        return [_written_out(meanings, item)]
    return values if value is item else [{"ResTarget": {"val": one}} for one in values]
