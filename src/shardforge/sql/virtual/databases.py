"""pg_database, pg_namespace, pg_seclabel, pg_seclabels, pg_tablespace, pg_db_role_setting."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.kinds import NAMESPACE
from shardforge.sql.catalog.privileges import OPEN_SCHEMAS, grants_of, list_text
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.stored.layouts import LABEL_PROVIDER, shard_key_text
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, rows_of, wanted_schemas


@rows_of("pg_database")
def pg_database(ctx: VirtualContext) -> Iterator[Record]:
    """Every database of the cluster."""
    for database in sorted(ctx.snapshot.databases(), key=lambda d: d.id):
        yield {
            "oid": database.id,
            "datname": database.name,
            "datdba": database.owner,
            "encoding": 6,
            "datlocprovider": database.provider,
            "datistemplate": database.template,
            "datallowconn": not database.closed,
            "dathasloginevt": False,
            "datconnlimit": database.connection_limit,
            "datfrozenxid": 0,
            "datminmxid": 1,
            "dattablespace": 1663,
            "datcollate": database.collate,
            "daticulocale": database.locale if database.provider == "i" else None,
            "datlocale": None if database.provider == "c" else database.locale,
            "datctype": database.ctype,
            "datacl": list_text(ctx.snapshot, database.acl),
        }


@rows_of("pg_namespace")
def pg_namespace(ctx: VirtualContext) -> Iterator[Record]:
    """Schemas."""
    for schema in wanted_schemas(ctx):
        yield {
            "oid": schema.id,
            "nspname": schema.name,
            "nspowner": schema.owner,
            "nspacl": list_text(ctx.snapshot, grants_of(schema) if schema.name in OPEN_SCHEMAS else schema.acl),
        }


@rows_of("pg_seclabel")
def pg_seclabel(ctx: VirtualContext) -> Iterator[Record]:
    """The default shard keys of schemas, which are the only security labels."""
    for schema in ctx.snapshot.schemas():
        if schema.default_shard_key:
            label = f"shard_key={shard_key_text(schema.default_shard_key)}"
            yield {
                "objoid": schema.id,
                "classoid": NAMESPACE,
                "objsubid": 0,
                "provider": LABEL_PROVIDER,
                "label": label,
            }


@rows_of("pg_seclabels")
def pg_seclabels(ctx: VirtualContext) -> Iterator[Record]:
    """The same labels, with the names of their objects."""
    names = {schema.id: schema.name for schema in ctx.snapshot.schemas()}
    for row in pg_seclabel(ctx):
        oid = row["objoid"]
        yield row | {"objtype": "schema", "objnamespace": oid, "objname": quote_identifier(names[oid])}


@rows_of("pg_tablespace")
def pg_tablespace(ctx: VirtualContext) -> Iterator[Record]:
    """PostgreSQL's two built-in tablespaces. No others exist."""
    yield {"oid": 1663, "spcname": "pg_default", "spcowner": 10}
    yield {"oid": 1664, "spcname": "pg_global", "spcowner": 10}


@rows_of("pg_db_role_setting")
def pg_db_role_setting(ctx: VirtualContext) -> Iterator[Record]:
    """The settings from ALTER ROLE ... SET and ALTER DATABASE ... SET."""
    found = [(0, role.id, role.settings) for role in ctx.snapshot.roles()]
    for database in ctx.snapshot.databases():
        found += [(database.id, role, settings) for role, settings in database.settings.items()]
    for database_id, role_id, settings in found:
        if settings:
            texts = tuple(f"{name}={value}" for name, value in settings.items())
            yield {"setdatabase": database_id, "setrole": role_id, "setconfig": Array(texts)}
