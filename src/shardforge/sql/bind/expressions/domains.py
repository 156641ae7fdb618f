"""Binds conversions to domains. A domain value is a value of the base type, checked against the constraints.

A domain's oid is even, and the next oid is its array type. The same holds for composite types. For a domain over
another domain, the base domain's constraints are checked first, as in PostgreSQL.

Source: PostgreSQL 15, src/backend/parser/parse_coerce.c (coerce_to_domain), utils/cache/typcache.c
(load_domaintype_info).
"""

from __future__ import annotations

from typing import Any

from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.expressions.declared_domains import Domains
from shardforge.sql.bind.expressions.domain_nulls import passing_nulls
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tables import bind_stored_condition
from shardforge.sql.bind.tree import (
    ArrayCast,
    Collated,
    ColumnId,
    ColumnRef,
    DomainCast,
    Expression,
    FieldChecks,
    FieldSelect,
    Placeholder,
)
from shardforge.sql.bind.walk import rewrite
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table, fields_of
from shardforge.sql.catalog.expressions.contexts import VALUE, value_table
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import chain_of, user_type_name
from shardforge.sql.types.registry import type_by_oid


def over_value(condition: Expression, collation: str = "") -> Expression:
    """Rewrite a domain's CHECK so that VALUE, which was bound as a column of `value_table`, becomes a `Placeholder`."""

    def change(part: Any) -> Expression | None:
        if not isinstance(part, ColumnRef):
            return None
        value = Placeholder(part.type, part.typmod)
        return Collated(value, collation, part.type, part.typmod, explicit=False) if collation else value

    return rewrite(condition, change)  # type: ignore[no-any-return]


def has_domains(catalog: CatalogSnapshot | None, oid: int) -> bool:
    """Whether a composite type, or an array of one, has a domain field at any depth."""
    yield_point()
    row = catalog.row_type(oid & ~1) if catalog is not None and oid in RECORD_OIDS else None
    return row is not None and any(field.domain or has_domains(catalog, field.type_oid) for field in fields_of(row))


def in_domains(shared: Shared, value: Expression, domain: int) -> Expression:
    """Wrap `value` in the checks of a domain (0 for none), and of the domains of its fields."""
    if has_domains(shared.catalog, value.type):
        return storable(shared, value, domain)
    return _domain_cast(shared, value, domain) if domain else value


def converted_to_domain(scope: Scope, value: Expression, domain: int) -> Expression:
    """Like `in_domains`, for a cast or argument. NULL passes if the value already has the domain."""
    checked = in_domains(scope.shared, value, domain)
    catalog: CatalogSnapshot | None = scope.shared.catalog  # stored text can be bound without a catalog
    if checked is value or catalog is None or scope.shared.env.keep_conversions:
        return checked
    paths = Domains(scope, checked=True).null_paths(value, value.type, domain)
    made: Expression = passing_nulls(checked, paths, value)
    return made


def in_parameter_domains(scope: Scope, oid: int, values: list[Expression]) -> list[Expression]:
    """Convert arguments to the routine's declared domains. Skipped for text that is stored and rebound later."""
    catalog: Any = scope.shared.catalog  # stored text can be bound without a catalog
    if oid < FIRST_USER_OID or catalog is None or scope.shared.env.keep_conversions:
        return values
    known = catalog.routines.get(oid)
    if known is None or not any(p.domain or has_domains(catalog, p.type_oid) for p in known.routine.parameters):
        return values
    routine = known.routine
    declared = routine.parameters if routine.kind == "p" else inputs(routine)
    return [
        value if parameter.mode == "o" else converted_to_domain(scope, value, parameter.domain)
        for value, parameter in zip(values, declared, strict=True)
    ]


def storable(shared: Shared, value: Expression, domain: int) -> Expression:
    """Check a value for storing, as `in_domains` does.

    A composite value must also have its type's current fields, since it may be older than an ALTER TYPE.
    """
    if value.type in RECORD_OIDS:
        value = _field_checks(shared, value)
    return _domain_cast(shared, value, domain) if domain else value


def _field_checks(shared: Shared, value: Expression) -> Expression:
    yield_point()
    if value.type % 2:
        return ArrayCast(value, _field_checks(shared, Placeholder(value.type - 1)), value.type)
    row = shared.catalog.row_type(value.type)
    assert row is not None, "a value's type exists while a statement is bound"
    checks = tuple(
        storable(shared, FieldSelect(Placeholder(value.type), offset, field.type_oid, field.typmod), field.domain)
        for offset, field in enumerate(fields_of(row))
        if field.domain or field.type_oid in RECORD_OIDS
    )
    return FieldChecks(value, tuple(field.type_oid for field in fields_of(row)), checks, value.type)


def _bind_check(shared: Shared, text: str, table: Table, collation: str) -> Expression:
    """Bind a domain's CHECK. Its VALUE has the base type's collation, not the domain's own."""
    condition = over_value(bind_stored_condition(shared, text, table, {VALUE: ColumnId(VALUE)}, "check"), collation)
    shared.by_language = shared.by_language or bool(collation)
    return condition


def _domain_cast(shared: Shared, value: Expression, oid: int) -> Expression:
    """Cast `value`, which already has the base type, to a domain or to an array of one."""
    if oid % 2:
        element = type_by_oid(value.type).element
        inner = _domain_cast(shared, Placeholder(element, value.typmod), oid - 1)
        return ArrayCast(value, inner, value.type, value.typmod)
    catalog: CatalogSnapshot | None = shared.catalog  # stored text can be bound without a catalog
    domain = None if catalog is None else catalog.domain_by_id(oid)
    if catalog is None or domain is None:
        return DomainCast(value, oid, "", "", "", False, (), value.type, value.typmod)
    shared.note_collation(domain.collation)
    chain = chain_of(domain, catalog)
    table = value_table(domain.type_oid, domain.typmod)
    checks = tuple(
        (check.name, _bind_check(shared, check.expression, table, shared.domain_collation(part.parent)))
        for part in chain
        for check in sorted(part.checks, key=lambda check: check.name)
    )
    schema = catalog.schema_by_id(domain.schema_id)
    assert schema is not None, "a type's schema exists while the type does"
    display_name = user_type_name(domain, catalog, shared.env.search_path)
    not_null = any(part.not_null for part in chain)
    return DomainCast(
        value, oid, schema.name, domain.name, display_name, not_null, checks, value.type, value.typmod, domain.collation
    )
