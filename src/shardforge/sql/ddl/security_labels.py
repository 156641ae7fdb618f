"""Implements SECURITY LABEL, whose only use here is to set a schema's default shard key.

PostgreSQL's grammar has no options for schemas, but its parser and pg_dump carry any label.
`tables.default_shard_keys` applies the default.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.stored.layouts import LABEL_PROVIDER, shard_key_names


async def security_label(ddl: Ddl, node: Node) -> str:
    """Execute SECURITY LABEL [FOR shardforge] ON SCHEMA. Raises: 22023, 0A000, 3F000, 42501, 42701, 55000."""
    provider = node.get("provider")
    if provider not in (None, LABEL_PROVIDER):
        raise QueryError(f'security label provider "{provider}" is not loaded', "22023")
    if node["objtype"] != "OBJECT_SCHEMA":
        if provider is None:  # the statement is meant for another provider
            raise QueryError("no security label providers have been loaded", "22023")
        raise unsupported("a security label on an object other than a schema")
    schema = ddl.catalog.schema_for_lookup(node["object"]["String"]["sval"])
    ddl.require_owner(schema)
    if schema.temporary_session or schema.name in SYSTEM_SCHEMAS:
        raise unsupported("a security label on a temporary or system schema")
    names = _shard_key_of(node["label"]) if "label" in node else ()
    schema = await ddl.hold(schema, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    ddl.retry_if_changed(schema)
    await ddl.put(replace(schema, default_shard_key=names))
    return "SECURITY LABEL"


def _shard_key_of(label: str) -> tuple[str, ...]:
    option, _, value = label.partition("=")
    names = tuple(shard_key_names(value))
    if option.strip(BLANKS) != "shard_key" or not all(names):
        hint = "Use a label such as 'shard_key=tenant_id', or NULL to remove it."
        raise QueryError(f'invalid security label "{label}"', "22023", hint=hint)
    if len(set(names)) < len(names):
        raise QueryError("a column appears twice in shard_key", "42701")
    return names
