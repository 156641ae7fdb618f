"""The installed and the available extensions, and pg_init_privs."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.catalog.descriptors import SUPERUSER
from shardforge.sql.catalog.kinds import declared_kind
from shardforge.sql.catalog.privileges import OPEN_SCHEMAS, grants_of, list_text
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.snapshot import PG_CATALOG
from shardforge.sql.extensions.built_in import PLPGSQL, PLPGSQL_OID, PLPGSQL_VERSION
from shardforge.sql.extensions.folder import Folder
from shardforge.sql.extensions.members import objects_by_oid
from shardforge.sql.extensions.package import Package
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.base import Record, rows_of


@rows_of("pg_extension")
def pg_extension(ctx: VirtualContext) -> Iterator[Record]:
    """The installed extensions, and a nominal row for plpgsql."""
    yield {
        "oid": PLPGSQL_OID,
        "extname": PLPGSQL,
        "extowner": SUPERUSER,
        "extnamespace": PG_CATALOG,
        "extrelocatable": False,
        "extversion": PLPGSQL_VERSION,
    }
    for extension in ctx.snapshot.extensions:
        dumped = dict(extension.dumped)
        yield {
            "oid": extension.id,
            "extname": extension.name,
            "extowner": extension.owner,
            "extnamespace": extension.schema_id,
            "extrelocatable": extension.is_relocatable,
            "extversion": extension.version,
            "extconfig": Array(tuple(dumped)) if dumped else None,
            "extcondition": Array(tuple(dumped.values())) if dumped else None,
        }


def _available(ctx: VirtualContext) -> list[tuple[Package, str | None]]:
    """The extensions that this node can install, each with its installed version, if any."""
    installed = {PLPGSQL: PLPGSQL_VERSION} | {one.name: one.version for one in ctx.snapshot.extensions}
    packages = wait_here(Folder(ctx.live.now).packages())
    return [(package, installed.get(package.name)) for package in packages]


@rows_of("pg_available_extensions")
def pg_available_extensions(ctx: VirtualContext) -> Iterator[Record]:
    """The extensions that CREATE EXTENSION accepts at this node."""
    for package, installed in _available(ctx):
        yield {**package.control._asdict(), "name": package.name, "installed_version": installed}


@rows_of("pg_available_extension_versions")
def pg_available_extension_versions(ctx: VirtualContext) -> Iterator[Record]:
    """The versions that CREATE EXTENSION accepts.

    The schema and comment come from the first script that would run, because update scripts change neither.
    """
    for package, installed in _available(ctx):
        for version, scripts in package.installations().items():
            first, control = package.control_of(scripts[0][0]), package.control_of(version)
            yield {
                **control._asdict(),
                "name": package.name,
                "version": version,
                "installed": version == installed,
                "requires": Array(control.requires) if control.requires else None,
                "schema": first.schema,
                "comment": first.comment,
            }


@rows_of("pg_init_privs")
def pg_init_privs(ctx: VirtualContext) -> Iterator[Record]:
    """The initial privileges set by database creation or an extension script. pg_dump writes only later changes."""
    catalog = ctx.snapshot
    schemas = filter(None, map(catalog.schema_by_name, OPEN_SCHEMAS))
    initial = {(schema.id, 0): grants_of(replace(schema, acl=None)) for schema in schemas}
    lists = initial | {(one.oid, one.column): one.acl for found in catalog.extensions for one in found.privileges}
    objects = objects_by_oid(catalog, (oid for oid, _ in lists))
    for (oid, column), acl in lists.items():
        # Omit dropped roles, which a dump could not reference.
        valid_grants = tuple(one for one in acl if all(map(catalog.role_by_id, {one.grantee, one.grantor} - {0})))
        yield {
            "objoid": oid,
            "classoid": declared_kind(objects[oid]).catalog,
            "objsubid": column,
            "privtype": "i" if (oid, column) in initial else "e",
            "initprivs": list_text(catalog, valid_grants),
        }
