"""Implements CREATE DOMAIN and ALTER DOMAIN.

A column's descriptor has the domain's base type, so rows, keys and plans are unaware of domains. A domain's constraints
are checked only when a value is stored or cast. Adding a constraint therefore also updates the tables that have columns
of the domain, and waits for their writers. Readers are not blocked.

Source: PostgreSQL 15, src/backend/commands/typecmds.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from shardforge.encoding.storedtypes import is_composite
from shardforge.errors import QueryError, unsupported
from shardforge.sql.bind import tree
from shardforge.sql.bind.walk import rewrite
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS, Check, Column, Domain, Table
from shardforge.sql.catalog.expressions.contexts import VALUE, value_table
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import verify_condition
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name, position_of, schema_of, strings
from shardforge.sql.ddl.tables.definition import check_collation
from shardforge.sql.ddl.types import type_name
from shardforge.sql.ddl.usertypes.common import altered_type, composites_over, creation_place
from shardforge.sql.objects.graph import referrers, tables_referring
from shardforge.sql.stored.chosen_names import object_names
from shardforge.sql.types.registry import supported, type_by_oid

_IMPOSSIBLE = {
    "CONSTR_UNIQUE": "unique constraints not possible for domains",
    "CONSTR_PRIMARY": "primary key constraints not possible for domains",
    "CONSTR_EXCLUSION": "exclusion constraints not possible for domains",
    "CONSTR_FOREIGN": "foreign key constraints not possible for domains",
    "CONSTR_GENERATED": "specifying GENERATED not supported for domains",
    "CONSTR_IDENTITY": "specifying GENERATED not supported for domains",
}


async def create_domain(ddl: Ddl, node: Node) -> str:
    """CREATE DOMAIN."""
    schema, name = await creation_place(ddl, strings(node["domainname"]))
    written = type_name(ddl, node["typeName"])
    base = type_by_oid(written.oid)
    if base.kind not in "bderm" and not is_composite(written.oid):
        if base.kind == "c":
            raise unsupported("a domain over the row type of a table", position=position_of(node["typeName"]))
        raise QueryError(f'"{base.display}" is not a valid base type for a domain', "42804")
    if written.domain % 2:
        raise unsupported("a domain over an array of a domain")
    if not supported(written.oid):
        raise unsupported(f"type {base.display}", position=position_of(node["typeName"]))
    collation = check_collation(ddl, node["collClause"], written.oid) if "collClause" in node else ""
    oid = DOMAIN_OIDS.start + 2 * await ddl.new_oid()
    domain = Domain(
        oid,
        checked_name(name),
        schema.id,
        written.oid,
        written.typmod,
        parent=written.domain,
        owner=ddl.owner,
        collation=collation,
    )
    parent = ddl.catalog.domain_by_id(written.domain) if written.domain else None
    if parent is not None:
        domain = replace(domain, default=parent.default, collation=collation or parent.collation)
    nullable: bool | None = None
    defaults = 0
    for item in node.get("constraints", []):
        constraint = item["Constraint"]
        kind = constraint["contype"]
        if kind in ("CONSTR_NULL", "CONSTR_NOTNULL"):
            if nullable not in (None, kind == "CONSTR_NULL"):
                raise QueryError("conflicting NULL/NOT NULL constraints", "42601")
            if constraint.get("is_no_inherit"):
                raise QueryError("not-null constraints for domains cannot be marked NO INHERIT", "42P17")
            nullable = kind == "CONSTR_NULL"
            domain = replace(domain, not_null=not nullable)
        elif kind == "CONSTR_DEFAULT":
            defaults += 1
            if defaults > 1:
                raise QueryError("multiple default expressions", "42601")
            domain = replace(domain, default=_default(ddl, domain, constraint["raw_expr"]))
        elif kind == "CONSTR_CHECK":
            domain = await _with_check(ddl, domain, constraint)
        else:
            raise _invalid_constraint_error(kind)
    await ddl.put(domain)
    return "CREATE DOMAIN"


def _invalid_constraint_error(kind: str) -> QueryError:
    if kind == "CONSTR_NOTNULL":
        return unsupported("ALTER DOMAIN ... ADD NOT NULL", hint="Use SET NOT NULL.")
    if kind.endswith("_ENFORCED"):
        return QueryError("specifying constraint enforceability not supported for domains", "42P17")
    text = _IMPOSSIBLE.get(kind, "specifying constraint deferrability not supported for domains")
    return QueryError(text, "42601" if kind in _IMPOSSIBLE and "GENERATED" not in text else "0A000")


def _default(ddl: Ddl, domain: Domain, node: Node) -> str | None:
    column = Column(VALUE, domain.name, domain.type_oid, domain.typmod, domain=domain.parent)
    return expressions.default(ddl, value_table(domain.type_oid, domain.typmod), column, node)


async def _with_check(ddl: Ddl, domain: Domain, node: Node) -> Domain:
    """Add a CHECK constraint to a domain. Raises: 42710, 42804, and binding errors."""
    names = {check.name for check in domain.checks}
    name = node.get("conname")
    if name is None:
        name = next(n for n in object_names(domain.name, None, "check") if n not in names)
    elif name in names:
        raise QueryError(f'constraint "{name}" for domain "{domain.name}" already exists', "42710")
    text, _ = expressions.check(ddl, value_table(domain.type_oid, domain.typmod), node["raw_expr"])
    check = Check(await ddl.new_oid(), name, text, not node.get("skip_validation"))
    return replace(domain, checks=(*domain.checks, check))


# ---- ALTER ---------------------------------------------------------------------------------------


async def alter_domain(ddl: Ddl, node: Node) -> str:
    """ALTER DOMAIN: its default, NOT NULL and CHECKs."""
    domain = await altered_type(ddl, strings(node["typeName"]), Domain)
    kind = node["subtype"]
    if kind == "T":
        default = _default(ddl, domain, node["def"]) if "def" in node else None
        changed = replace(domain, default=default)
    elif kind == "N":
        changed = replace(domain, not_null=False)
    elif kind == "O":
        changed = replace(domain, not_null=True)
        if not domain.not_null:
            await _verify(ddl, domain, None)
    elif kind == "C":
        constraint = node["def"]["Constraint"]
        if constraint["contype"] != "CONSTR_CHECK":
            raise _invalid_constraint_error(constraint["contype"])
        changed = await _with_check(ddl, domain, constraint)
        await _verify(ddl, domain, changed.checks[-1])
    elif kind == "X":
        changed = _without_check(ddl, domain, node)
    else:
        check = _check_named(domain, node["name"])
        await _verify(ddl, domain, replace(check, validated=True))
        checks = tuple(replace(c, validated=True) if c is check else c for c in domain.checks)
        changed = replace(domain, checks=checks)
    await ddl.put(replace(changed, version=domain.version + 1))
    return "ALTER DOMAIN"


def _check_named(domain: Domain, name: str) -> Check:
    found = next((check for check in domain.checks if check.name == name), None)
    if found is None:
        raise QueryError(f'constraint "{name}" of domain "{domain.name}" does not exist', "42704")
    return found


def _without_check(ddl: Ddl, domain: Domain, node: Node) -> Domain:
    try:
        gone = _check_named(domain, node["name"])
    except QueryError as error:
        if not node.get("missing_ok"):
            raise
        ddl.notice(f"{error.message}, skipping")
        return domain
    comments = {oid: text for oid, text in domain.constraint_comments.items() if oid != gone.oid}
    return replace(domain, checks=tuple(c for c in domain.checks if c is not gone), constraint_comments=comments)


# ---- validating existing rows --------------------------------------------------------------------


def _columns_of(ddl: Ddl, domain: Domain) -> Iterator[tuple[Table, Column, bool]]:
    """Yield (table, column, nested) for columns that use the domain or one derived from it.

    `nested` means that the values are array elements or fields of a composite type.
    """
    domain_ids, frontier = set[int](), {domain.id}
    while frontier:
        domain_ids |= frontier
        frontier = {
            other.id
            for other in referrers(ddl.catalog, frontier)
            if isinstance(other, Domain) and other.parent & ~1 in frontier
        } - domain_ids
    composites = composites_over(ddl, domain_ids)
    for table in tables_referring(ddl.catalog, domain_ids | composites):
        for column in table.columns:
            if not column.dropped and (column.domain & ~1 in domain_ids or column.type_oid & ~1 in composites):
                yield table, column, column.domain not in domain_ids


async def _verify(ddl: Ddl, domain: Domain, check: Check | None) -> None:
    """Validate a new CHECK, or NOT NULL if `check` is None, and update the tables so that writers enforce it.

    Raises: 23514, 23502; 0A000 if the domain is nested in a stored array or composite value.
    """
    for found, column, nested in list(_columns_of(ddl, domain)):
        if nested and (check is None or check.validated):
            text = f'cannot alter type "{domain.name}" because column "{found.name}.{column.name}" uses it'
            raise QueryError(text, "0A000")
        table = await ddl.lock(found, TableLockMode.SHARE)
        if check is None:
            await _verify_rows(ddl, table, column, tree.NullTest(_value(column), negated=True), "null values", "23502")
        elif check.validated:
            bound = expressions.bind(ddl, value_table(domain.type_oid, domain.typmod), check.expression)
            value = _value(column)
            condition = rewrite(bound, partial(_substitute_value, value))
            await _verify_rows(ddl, table, column, condition, "values that violate the new constraint", "23514")
        await ddl.revise(table)


def _substitute_value(value: tree.ColumnRef, part: tree.Expression) -> tree.ColumnRef | None:
    return value if isinstance(part, tree.ColumnRef) else None


def _value(column: Column) -> tree.ColumnRef:
    return tree.ColumnRef(tree.ColumnId(column.id), column.type_oid, column.typmod)


async def _verify_rows(
    ddl: Ddl, table: Table, column: Column, condition: tree.Expression, what: str, sqlstate: str
) -> None:
    def error() -> QueryError:
        return QueryError(
            f'column "{column.name}" of table "{table.name}" contains {what}',
            sqlstate,
            schema=schema_of(ddl, table).name,
            table=table.name,
            column=column.name,
        )

    await verify_condition(ddl, table, condition, error)
