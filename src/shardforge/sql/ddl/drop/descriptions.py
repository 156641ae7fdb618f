"""Formats object descriptions for the messages of DROP."""

from __future__ import annotations

from collections.abc import Collection

from shardforge.sql.catalog.descriptors import (
    Routine,
    Sequence,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.object_names import described
from shardforge.sql.catalog.routine_parts import Operator, Parameter
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import (
    user_type_name,
)
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.types.registry import format_type

WORD = {Table: "table", View: "view", Sequence: "sequence"}


def visible_name(ddl: Ddl, relation: StoredRelation) -> str:
    """The relation's name, schema-qualified if the search path would not find it."""
    if ddl.catalog.is_visible(relation, ddl.search_path):
        return relation.name
    schema, name = ddl.catalog.qualified_name(relation)
    return f"{schema}.{name}"


def describe(ddl: Ddl, relation: StoredRelation | UserType | Routine | NamedObject) -> str:
    """Describe an object for a message, for example `table t`."""
    if isinstance(relation, NamedObject):
        return described(ddl.catalog, relation, ddl.search_path)
    if isinstance(relation, Routine):
        schema = ddl.catalog.schema_by_id(relation.schema_id)
        found = [known for known in ddl.catalog.routines.named(relation.name) if known.routine.id == relation.id]
        is_on_path = schema is not None and schema.name in ddl.search_path and bool(found)
        qualifier = "" if is_on_path or schema is None else f"{schema.name}."
        signature = ",".join(_parameter_type(ddl, parameter) for parameter in inputs(relation))
        return f"function {qualifier}{relation.name}({signature})"
    if isinstance(relation, UserType):
        return f"type {user_type_name(relation, ddl.catalog, ddl.search_path)}"
    materialized = isinstance(relation, Table) and relation.query is not None
    return f"{'materialized view' if materialized else WORD[type(relation)]} {visible_name(ddl, relation)}"


def describe_operator(catalog: CatalogSnapshot, operator: Operator, search_path: Collection[str]) -> str:
    """Describe an operator for a message, for example `operator ===(integer,integer)`."""
    sides = [format_type(oid, None) if oid else "NONE" for oid in (operator.left, operator.right)]
    schema = catalog.schema_by_id(operator.schema_id)
    qualifier = "" if schema is None or schema.name in search_path else f"{schema.name}."
    return f"operator {qualifier}{operator.name}({','.join(sides)})"


def _parameter_type(ddl: Ddl, parameter: Parameter) -> str:
    if domain := ddl.catalog.domain_by_id(parameter.domain & ~1):  # an odd oid is the domain's array type
        return user_type_name(domain, ddl.catalog, ddl.search_path) + "[]" * (parameter.domain % 2)
    return row.name if (row := ddl.catalog.row_type(parameter.type_oid)) else format_type(parameter.type_oid)
