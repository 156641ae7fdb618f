"""CREATE, ALTER and DROP EXTENSION. `pgdata` knows what an extension brings; a database says only that it has it.

Source: PostgreSQL 15, src/backend/commands/extension.c.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Extension, Schema, View
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.snapshot import SYSTEM_SCHEMAS
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.reverse_index import Mentions
from shardforge.sql.ddl.privileges.grants import grant
from shardforge.sql.ddl.usertypes.domains import create_domain
from shardforge.sql.ddl.views.query import DependentViews
from shardforge.sql.ddl.views.statements import create_view
from shardforge.sql.parse import parse
from shardforge.sql.parse.options import options_by_name

BUILT_IN: Final = "plpgsql"
_FORMER_VERSIONS: Final = {"vector": "0.5.1"}
"""The versions that extensions had in earlier releases. Scripts and dumps may still name them."""
_DOMAINS: Final = {
    "earthdistance": """
        CREATE DOMAIN {0}.earth AS {1}.cube
        CONSTRAINT not_point CHECK ({1}.cube_is_point(value))
        CONSTRAINT not_3d CHECK ({1}.cube_dim(value) <= 3)
        CONSTRAINT on_surface CHECK (
            abs({1}.cube_distance(value, '(0)'::{1}.cube) / {0}.earth() - '1'::float8) < '10e-7'::float8)"""
}
"""The domains that extensions create; the placeholders are an extension's schema and those of its requirements."""


_VIEWS: Final = {
    "pg_stat_statements": {
        "pg_stat_statements": "pg_stat_statements(true)",
        "pg_stat_statements_info": "pg_stat_statements_info()",
    }
}
"""The views that an extension brings, and what they show."""


def _options(node: Node) -> dict[str, Node]:
    return options_by_name(node.get("options", []), ("schema", "new_version", "cascade"))


def _version(name: str, options: dict[str, Node]) -> str:
    newest = pgdata.extensions()[name].version
    wanted: str = options.get("new_version", {}).get("String", {}).get("sval", newest)
    if wanted not in (newest, _FORMER_VERSIONS.get(name)):
        raise QueryError(
            f'extension "{name}" has no installation script nor update path for version "{wanted}"', "22023"
        )
    return wanted


async def create_extension(ddl: Ddl, node: Node) -> str:
    """CREATE EXTENSION. Raises: 42710 when it is there, 0A000 when there is no such extension."""
    name = node["extname"]
    if name == BUILT_IN or ddl.catalog.extensions.named(name) is not None:
        if not node.get("if_not_exists"):
            raise QueryError(f'extension "{name}" already exists', "42710")
        ddl.notice(f'extension "{name}" already exists, skipping', "42710")
        return "CREATE EXTENSION"
    known = pgdata.extensions().get(name)
    if known is None:
        raise QueryError(
            f'extension "{name}" is not available',
            "0A000",
            hint=f"Available are {', '.join(sorted(pgdata.extensions()))}.",
        )
    options = _options(node)
    version = _version(name, options)
    for required in known.requires:
        if ddl.catalog.extensions.named(required) is None:
            if "cascade" not in options:
                raise QueryError(
                    f'required extension "{required}" is not installed',
                    "42704",
                    hint="Use CREATE EXTENSION ... CASCADE to install required extensions too.",
                )
            ddl.notice(f'installing required extension "{required}"')
            await create_extension(ddl, {**node, "extname": required})
    schema = _schema(ddl, options)
    for row in pgdata.extension_types():
        if pgdata.extension_of(row.oid) == name and ddl.catalog.user_type(schema.name, row.typname):
            raise QueryError(f'type "{row.typname}" already exists', "42710")
    await ddl.put(Extension(await ddl.new_oid(), name, schema.id, version, ddl.owner, known.comment))
    if name in _DOMAINS:
        below = [ddl.catalog.extensions.named(required) for required in known.requires]
        schemas = [ddl.catalog.schema_by_id(found.schema_id) for found in below if found is not None]
        places = [quote_identifier(found.name) for found in (schema, *schemas) if found is not None]
        [statement] = parse(_DOMAINS[name].format(*places))
        await create_domain(ddl, statement.node["CreateDomainStmt"], name)
    ddl.inside = (schema.name,)
    for view, shown in _VIEWS.get(name, {}).items():
        place = quote_qualified(schema.name, view)
        creation, permission = parse(f"CREATE VIEW {place} AS SELECT * FROM {shown}; GRANT SELECT ON {place} TO PUBLIC")
        await create_view(ddl, creation.node["ViewStmt"])
        await grant(ddl, permission.node["GrantStmt"])
        made = ddl.catalog.relation_in(schema, view)
        assert isinstance(made, View), "just made"
        await ddl.put(replace(made, extension=name))
    ddl.inside = ()
    return "CREATE EXTENSION"


def _schema(ddl: Ddl, options: dict[str, Node]) -> Schema:
    if "schema" not in options:
        return ddl.catalog.creation_schema(ddl.search_path)
    return ddl.catalog.schema_for_lookup(options["schema"]["String"]["sval"], ddl.search_path)


def find_extension(ddl: Ddl, name: str) -> Extension:
    """The extension of that name. Raises: 42704."""
    found = ddl.catalog.extensions.named(name)
    if found is None:
        raise QueryError(f'extension "{name}" does not exist', "42704")
    return found


async def alter_extension(ddl: Ddl, node: Node) -> str:
    """ALTER EXTENSION ... UPDATE. Only the number changes, because a database always has the newest objects."""
    found = find_extension(ddl, node["extname"])
    version = _version(found.name, _options(node))
    if version != found.version:
        found = await ddl.lock_type(found, TableLockMode.ACCESS_EXCLUSIVE)
        await ddl.put(replace(found, version=version))
    else:
        ddl.notice(f'version "{found.version}" of extension "{found.name}" is already installed')
    return "ALTER EXTENSION"


async def move_extension(ddl: Ddl, name: str, schema_name: str) -> None:
    """ALTER EXTENSION ... SET SCHEMA."""
    found = await ddl.lock_type(find_extension(ddl, name), TableLockMode.ACCESS_EXCLUSIVE)
    schema = ddl.catalog.schema_for_lookup(schema_name, ddl.search_path)
    if schema.temporary_session or schema.name in SYSTEM_SCHEMAS:
        raise QueryError("cannot move objects into or out of temporary schemas", "0A000")
    before = ddl.catalog.schema_by_id(found.schema_id)
    views = await DependentViews.of(ddl, word=None if before is None else before.name)
    await ddl.put(replace(found, schema_id=schema.id))
    for domain in Mentions(ddl.catalog).domains_of_extension(found.name):
        await ddl.put(replace(domain, schema_id=schema.id))
    await views.renew(ddl)
    for view in Mentions(ddl.catalog).views_of_extension(found.name):
        await ddl.put(replace(view, schema_id=schema.id))


async def comment_on_extension(ddl: Ddl, name: str, text: str | None) -> None:
    """COMMENT ON EXTENSION."""
    if name == BUILT_IN:
        ddl.notice("the comment on extension plpgsql is fixed")
        return
    found = await ddl.lock_type(find_extension(ddl, name), TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    await ddl.put(replace(found, comment=text))


def dropped_extension(ddl: Ddl, name: str, *, missing_ok: bool) -> Extension | None:
    """The extension to drop; None and a notice if it is missing and `missing_ok`. Raises: 42704, 0A000."""
    if name == BUILT_IN:
        raise unsupported("DROP EXTENSION plpgsql")
    if missing_ok and ddl.catalog.extensions.named(name) is None:
        ddl.notice(f'extension "{name}" does not exist, skipping')
        return None
    return find_extension(ddl, name)
