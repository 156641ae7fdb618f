"""Implements pg_describe_object, which turns an object address from pg_depend into a readable description.

Source: PostgreSQL 15, src/backend/catalog/objectaddress.c (getObjectDescription).
"""

from __future__ import annotations

from collections import abc
from collections.abc import Callable
from typing import Final, Protocol

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import CompositeType, Sequence, Table, View
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.named_objects import OperatorFamily
from shardforge.sql.catalog.object_names import described, object_by_id
from shardforge.sql.catalog.operator_classes import METHOD_NAMES
from shardforge.sql.catalog.parts import column_oid
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import hidden_schema
from shardforge.sql.extensions.built_in import PLPGSQL, PLPGSQL_OID
from shardforge.sql.stored.holders import policy_by_oid, rule_by_oid, view_by_rule
from shardforge.sql.stored.listed_not_nulls import not_null_by_oid
from shardforge.sql.types.registry import UNNAMED
from shardforge.sql.types.textsearch_names import PARSER, TEMPLATES
from shardforge.sql.virtual.functions import LANGUAGES
from shardforge.sql.virtual.indexes import METHODS
from shardforge.sql.virtual.operator_classes import families

_METHOD_NAMES: Final = METHOD_NAMES | {oid: name for oid, name, _, _ in METHODS}
_NEW_OBJECTS: Final = {"r": "relations", "S": "sequences", "f": "functions", "T": "types", "n": "schemas"}


class ObjectNames(Protocol):
    """Formats object names relative to a search path."""

    snapshot: CatalogSnapshot
    search_path: abc.Sequence[str]

    def regclass_out(self, oid: int) -> str: ...
    def regprocedure_out(self, oid: int) -> str: ...
    def format_type(self, oid: int, typmod: int | None) -> str: ...


def _relation(catalog: ObjectNames, oid: int) -> str | None:
    found = catalog.snapshot.relation_by_id(oid)
    if found is None:
        return None if _composite(catalog, oid) is None else f"composite type {catalog.format_type(oid, None)}"
    if isinstance(found, IndexRelation):
        kind = "index"
    elif isinstance(found, Table):
        kind = "table" if found.query is None else "materialized view"
    elif isinstance(found, Sequence):
        kind = "sequence"
    else:
        kind = "view" if isinstance(found, View) or found.kind == "v" else "table"
    return f"{kind} {catalog.regclass_out(oid)}"


def _composite(catalog: ObjectNames, oid: int) -> CompositeType | None:
    found = catalog.snapshot.type_by_id(oid)
    return found if isinstance(found, CompositeType) else None


def _column(catalog: ObjectNames, oid: int, number: int) -> str | None:
    found = catalog.snapshot.relation_by_id(oid) or _composite(catalog, oid)
    if isinstance(found, (Table, View, CompositeType)):
        for column in found.columns:
            if column.id == number and not column.dropped:
                return f"column {quote_identifier(column.name)} of {_relation(catalog, oid)}"
    return None


def _constraint(catalog: ObjectNames, oid: int) -> str | None:
    parts = catalog.snapshot.parts
    # A constraint trigger has its constraint's oid.
    found = parts.constraints.get(oid) or parts.triggers.get(oid) or not_null_by_oid(catalog.snapshot, oid)
    if found is None:
        return None
    holder, part = found
    shown = f"constraint {part.name}"
    return f"{shown} on {_relation(catalog, holder.id)}" if isinstance(holder, Table) else shown


def _default(catalog: ObjectNames, oid: int) -> str | None:
    for table in catalog.snapshot.tables():
        for column in table.columns:
            if column_oid(table.id, column.id) == oid:
                return f"default value for {_column(catalog, table.id, column.id)}"
    return None


def _rule(catalog: ObjectNames, oid: int) -> str | None:
    if (view := view_by_rule(catalog.snapshot, oid)) is not None:
        return f"rule _RETURN on {_relation(catalog, view.id)}"
    found = rule_by_oid(catalog.snapshot, oid)
    return None if found is None else f"rule {found[1].name} on {_relation(catalog, found[0].id)}"


def _policy(catalog: ObjectNames, oid: int) -> str | None:
    found = policy_by_oid(catalog.snapshot, oid)
    return None if found is None else f"policy {found[1].name} on {_relation(catalog, found[0].id)}"


def _trigger(catalog: ObjectNames, oid: int) -> str | None:
    found = catalog.snapshot.parts.triggers.get(oid)
    if found is None:
        return None
    relation, trigger = found
    return f"trigger {quote_identifier(trigger.name)} on {_relation(catalog, relation.id)}"


def _type(catalog: ObjectNames, oid: int) -> str | None:
    name = catalog.format_type(oid, None)
    return None if name in (UNNAMED, "-") else f"type {name}"


def _function(catalog: ObjectNames, oid: int) -> str | None:
    text = catalog.regprocedure_out(oid)
    return f"function {text}" if "(" in text else None


def operator_signature(catalog: ObjectNames, oid: int) -> str:
    """Return the text form of a regoperator. pg_dump uses it to write the operators of a family."""
    for _, operator in catalog.snapshot.routines.operators():
        if operator.oid == oid:
            schema = catalog.snapshot.schema_by_id(operator.schema_id)
            hidden = None if schema is None or schema.name in catalog.search_path else schema.name
            return _signature(catalog, hidden, operator.name, operator.left, operator.right)
    row = pgdata.operator_by_oid(oid)
    if row is None:
        return str(oid)
    hidden = hidden_schema(pgdata.extension_of(oid), catalog.snapshot, catalog.search_path)
    return _signature(catalog, hidden, row.oprname, row.oprleft, row.oprright)


def _signature(catalog: ObjectNames, schema: str | None, name: str, *sides: int) -> str:
    qualifier = "" if schema is None else f"{quote_identifier(schema)}."
    return f"{qualifier}{name}({','.join(catalog.format_type(side, None) if side else 'NONE' for side in sides)})"


def _operator(catalog: ObjectNames, oid: int) -> str | None:
    text = operator_signature(catalog, oid)
    return f"operator {text}" if "(" in text else None


def _cast(catalog: ObjectNames, oid: int) -> str | None:
    user_casts = (((cast.source, cast.target), cast.oid) for _, cast in catalog.snapshot.routines.casts.values())
    for (source, target), known in (*user_casts, *((types, row.oid) for types, row in pgdata.casts().items())):
        if known == oid:
            return f"cast from {catalog.format_type(source, None)} to {catalog.format_type(target, None)}"
    return None


def _class(catalog: ObjectNames, oid: int) -> str | None:
    for row in pgdata.opclasses():
        if row.oid == oid:
            return f"operator class {row.opcname} for access method {_METHOD_NAMES[row.opcmethod]}"
    return _object(catalog, oid)


def _family(catalog: ObjectNames, oid: int) -> str | None:
    for row in families(catalog.snapshot):
        if row["oid"] == oid:
            return f"operator family {row['opfname']} for access method {_METHOD_NAMES[row['opfmethod']]}"
    return _object(catalog, oid)


def _member(catalog: ObjectNames, oid: int) -> str | None:
    for family in catalog.snapshot.objects.of_kind(OperatorFamily):
        for member in family.members:
            if member.oid == oid:
                types = ", ".join(catalog.format_type(side, None) for side in (member.left, member.right))
                target = (_operator if member.kind == "operator" else _function)(catalog, member.target) or ""
                description = f"{member.kind} {member.number} ({types}) of {_object(catalog, family.id)}"
                return f"{description}:{target.removeprefix(member.kind)}"
    return None


def _named(word: str, name: str | None) -> str | None:
    return None if name is None else f"{word} {quote_identifier(name)}"


def _method(catalog: ObjectNames, oid: int) -> str | None:
    return _named("access method", _METHOD_NAMES.get(oid))


def _default_privileges(catalog: ObjectNames, oid: int) -> str | None:
    for number, entry in enumerate(catalog.snapshot.database.default_acls, start=1):
        if number == oid:
            shown = f"default privileges on new {_NEW_OBJECTS[entry.kind]} belonging to {_role(catalog, entry.role)}"
            return f"{shown} in {_schema(catalog, entry.schema)}" if entry.schema else shown
    return None


def _schema(catalog: ObjectNames, oid: int) -> str | None:
    found = catalog.snapshot.schema_by_id(oid)
    return _named("schema", None if found is None else found.name)


def _role(catalog: ObjectNames, oid: int) -> str | None:
    found = catalog.snapshot.role_by_id(oid)
    return _named("role", None if found is None else found.name)


def _database(catalog: ObjectNames, oid: int) -> str | None:
    return _named("database", next((d.name for d in catalog.snapshot.databases() if d.id == oid), None))


def _extension(catalog: ObjectNames, oid: int) -> str | None:
    found = catalog.snapshot.extensions.get(oid)
    return _named("extension", {PLPGSQL_OID: PLPGSQL}.get(oid) if found is None else found.name)


def _language(catalog: ObjectNames, oid: int) -> str | None:
    return _named("language", next((name for known, name, *_ in LANGUAGES if known == oid), None))


def _object(catalog: ObjectNames, oid: int) -> str | None:
    found = object_by_id(catalog.snapshot, oid)
    return None if found is None else described(catalog.snapshot, found, catalog.search_path)


def _search_parser(catalog: ObjectNames, oid: int) -> str | None:
    return 'text search parser "default"' if oid == PARSER else None


def _search_template(catalog: ObjectNames, oid: int) -> str | None:
    name = next((name for name, known in TEMPLATES.items() if known == oid), None)
    return None if name is None else f"text search template {name}"


_KINDS: Final[dict[str, Callable[[ObjectNames, int], str | None]]] = {
    "pg_am": _method,
    "pg_amop": _member,
    "pg_amproc": _member,
    "pg_attrdef": _default,
    "pg_authid": _role,
    "pg_cast": _cast,
    "pg_class": _relation,
    "pg_collation": _object,
    "pg_constraint": _constraint,
    "pg_database": _database,
    "pg_default_acl": _default_privileges,
    "pg_extension": _extension,
    "pg_language": _language,
    "pg_namespace": _schema,
    "pg_opclass": _class,
    "pg_operator": _operator,
    "pg_opfamily": _family,
    "pg_policy": _policy,
    "pg_proc": _function,
    "pg_publication": _object,
    "pg_rewrite": _rule,
    "pg_statistic_ext": _object,
    "pg_subscription": _object,
    "pg_trigger": _trigger,
    "pg_ts_config": _object,
    "pg_ts_dict": _object,
    "pg_ts_parser": _search_parser,
    "pg_ts_template": _search_template,
    "pg_type": _type,
}


def describe_object(catalog: ObjectNames, classid: int, oid: int, part: int) -> str | None:
    """Implement pg_describe_object. Returns None for a missing object. Raises: XX000 for an unknown class."""
    if classid == oid == 0:
        return None
    known = catalog.snapshot.relation_by_id(classid)
    describe = None if known is None else _KINDS.get(known.name)
    if describe is None:
        raise QueryError(f"unrecognized object class: {classid}", "XX000")
    return _column(catalog, oid, part) if part and describe is _relation else describe(catalog, oid)
