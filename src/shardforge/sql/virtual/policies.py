"""pg_policy and pg_policies."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.catalog.descriptors import View
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.stored.printer import Style, policy_text
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, reader_of, rows_of
from shardforge.sql.virtual.listings import owner_name, schema_name

_WORDS: Final = {"*": "ALL", "r": "SELECT", "a": "INSERT", "w": "UPDATE", "d": "DELETE"}


@rows_of("pg_policy")
def pg_policy(ctx: VirtualContext) -> Iterator[Record]:
    """Row security policies. Their conditions are stored queries, which pg_get_expr prints."""
    for table in ctx.snapshot.tables():
        for policy in table.policies:
            yield {
                "oid": policy.oid,
                "polname": policy.name,
                "polrelid": table.id,
                "polcmd": policy.command,
                "polpermissive": policy.permissive,
                "polroles": Array(policy.roles or (0,)),
                "polqual": None if policy.using is None else policy.using.query,
                "polwithcheck": None if policy.check is None else policy.check.query,
            }


@rows_of("pg_policies")
def pg_policies(ctx: VirtualContext) -> Iterator[Record]:
    """The policies, with names instead of oids."""

    def shown(query: View | None) -> str | None:
        return None if query is None else policy_text(reader_of(ctx), query, Style())

    for table in ctx.snapshot.tables():
        for policy in table.policies:
            yield {
                "schemaname": schema_name(ctx, table.schema_id),
                "tablename": table.name,
                "policyname": policy.name,
                "permissive": "PERMISSIVE" if policy.permissive else "RESTRICTIVE",
                "roles": Array(tuple(owner_name(ctx, role) for role in policy.roles) or ("public",)),
                "cmd": _WORDS[policy.command],
                "qual": shown(policy.using),
                "with_check": shown(policy.check),
            }
