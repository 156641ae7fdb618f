"""Checks that an object's name is available after RENAME TO or SET SCHEMA, with PostgreSQL's error for each kind."""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Domain, Routine, Schema, Table, UserType, View
from shardforge.sql.catalog.kinds import StoredRelation, declared_kind, kind_name
from shardforge.sql.catalog.named_objects import NamedObject, method_of
from shardforge.sql.catalog.object_names import for_method
from shardforge.sql.catalog.routine_parts import Operator
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import PG_CATALOG
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.objects.lookup import parts_by_name
from shardforge.sql.ddl.routines.functions import with_same_signature
from shardforge.sql.ddl.schema_ddl import check_schema_name
from shardforge.sql.ddl.usertypes.common import is_taken, shown_type
from shardforge.sql.objects.addresses import Located


def check_available(ddl: Ddl, found: Located, name: str, schema: Schema | None = None) -> None:
    """Raise the kind's duplicate error if an object cannot have `name`. `schema` is given if the object moves."""
    holder, part, catalog = found.holder, found.part, ddl.catalog
    home = schema or catalog.schema_by_id(getattr(part, "schema_id", 0))
    inside = "" if home is None else f' in schema "{home.name}"'
    if isinstance(part, Schema):
        if catalog.schema_by_name(name) is not None:
            raise QueryError(f'schema "{name}" already exists', "42P06")
        check_schema_name(name)
    elif isinstance(part, NamedObject):
        method = method_of(part)
        if catalog.objects.named(type(part), 0 if home is None else home.id, name, method) is not None:
            raise QueryError(f'{kind_name(part)} "{name}"{for_method(method)} already exists{inside}', "42710")
    elif isinstance(holder, Domain) and part is not holder:
        if any(check.name == name for check in holder.checks):
            raise QueryError(f'constraint "{name}" for domain {shown_type(ddl, holder.id)} already exists', "42710")
    elif isinstance(holder, Table | View) and part is not holder:
        if name in parts_by_name(declared_kind(part), holder):
            word = "relation" if isinstance(part, Rule) else "table"
            raise QueryError(f'{kind_name(part)} "{name}" for {word} "{holder.name}" already exists', "42710")
    else:
        assert home is not None, "all other kinds belong to a schema"
        _check_in_schema(ddl, part, name, home, inside, is_moved=schema is not None)


def _check_in_schema(ddl: Ddl, part: object, name: str, schema: Schema, inside: str, *, is_moved: bool) -> None:
    if isinstance(part, StoredRelation):
        indexes = [index.name for index in part.indexes if index.name] if isinstance(part, Table) else []
        for taken in (name, *indexes) if is_moved else (name,):
            if ddl.catalog.relation_in(schema, taken) is not None:
                raise QueryError(f'relation "{taken}" already exists{inside * is_moved}', "42P07")
        ddl.ensure_no_type(schema, name)
    elif isinstance(part, UserType):
        if is_taken(ddl, schema, name):
            raise QueryError(f'type "{name}" already exists{inside * is_moved}', "42710")
    elif isinstance(part, Routine):
        if with_same_signature(ddl, replace(part, name=name, schema_id=schema.id)) not in (None, part):
            types = ", ".join(shown_type(ddl, parameter.type_oid) for parameter in inputs(part))
            raise QueryError(f"function {name}({types}) already exists{inside}", "42723")
    elif isinstance(part, Operator):
        sources = pgdata.CORE if schema.id == PG_CATALOG else ddl.catalog.sources((schema.name,)) - pgdata.CORE
        operands = [(row.oprleft, row.oprright) for row in pgdata.operators_named(name, sources)]
        operands += [
            (one.left, one.right) for _, one in ddl.catalog.routines.operators(name) if one.schema_id == schema.id
        ]
        if (part.left, part.right) in operands:  # PostgreSQL's unique index reports this
            raise QueryError(f"operator {name} already exists{inside}", "23505")
