"""information_schema: domains, domain_constraints and user_defined_types.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.descriptors import CompositeType, Domain
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS
from shardforge.sql.stored.printer import expression_text
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type
from shardforge.sql.virtual.audience import (
    AUDIENCE,
    holders,
)
from shardforge.sql.virtual.base import INFORMATION, Record, reader_of, rows_of, wanted_schemas
from shardforge.sql.virtual.information_objects import name_of, named
from shardforge.sql.virtual.information_types import collation_facts, facts_below
from shardforge.sql.virtual.listings import schema_name


def _wanted_types[T](ctx: VirtualContext, kind: type[T]) -> Iterator[T]:
    """The types of one kind in the schemas that a query filters on."""
    for schema in wanted_schemas(ctx):
        yield from (found for found in ctx.snapshot.user_types.of_schema(schema.id) if isinstance(found, kind))


@rows_of("domains", INFORMATION)
def domains(ctx: VirtualContext) -> Iterator[Record]:
    """Domains, with their base types."""
    for domain in (*INFORMATION_DOMAINS, *_wanted_types(ctx, Domain)):
        facts = facts_below(ctx, domain)
        if facts["data_type"] == "ARRAY":  # only this view spells out the array type
            built_in = facts["udt_schema"] == "pg_catalog"
            facts["data_type"] = format_type(domain.type_oid, None) if built_in else "USER-DEFINED"
        yield {
            **name_of(ctx, "domain", domain),
            **facts,
            **collation_facts(ctx, domain.collation or ("C" if domain.type_oid == oids.NAME else "")),
            "domain_default": None if domain.default is None else expression_text(reader_of(ctx), domain.default),
            "dtd_identifier": "1",
            AUDIENCE: holders(domain, "U"),
        }


@rows_of("domain_constraints", INFORMATION)
def domain_constraints(ctx: VirtualContext) -> Iterator[Record]:
    """The CHECKs of domains."""
    for domain in (*INFORMATION_DOMAINS, *_wanted_types(ctx, Domain)):
        schema = schema_name(ctx, domain.schema_id)
        for check in domain.checks:
            yield {
                **named(ctx, "constraint", schema, check.name),
                **name_of(ctx, "domain", domain),
                "is_deferrable": "NO",
                "initially_deferred": "NO",
                AUDIENCE: holders(domain, "U"),
            }


@rows_of("user_defined_types", INFORMATION)
def user_defined_types(ctx: VirtualContext) -> Iterator[Record]:
    """Composite types."""
    for composite in _wanted_types(ctx, CompositeType):
        yield {
            **name_of(ctx, "user_defined_type", composite),
            "user_defined_type_category": "STRUCTURED",
            "is_instantiable": "YES",
            AUDIENCE: holders(composite, "U"),
        }
