"""Creates a cluster's initial catalog, and adds the objects that the catalog of an earlier release lacks.

The initial catalog has the superuser and the default and template databases. Every process calls `prepare` before it
loads the catalog, so nothing has to be announced to the others. A lock on the oid counter ensures that only one process
writes the objects.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from shardforge.sql.catalog import codec
from shardforge.sql.catalog.collations import libc_order
from shardforge.sql.catalog.descriptors import (
    DEFAULT_CTYPE,
    FIRST_USER_OID,
    POSTGRES_DATABASE,
    PUBLIC_SCHEMA,
    SUPERUSER,
    TEMPLATE0,
    TEMPLATE1,
    Database,
    Role,
    Schema,
)
from shardforge.sql.catalog.grants import Grant
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.roles import DATABASE_OWNER
from shardforge.sql.catalog.sharing.journal import POSITION_KEY
from shardforge.sql.catalog.sharing.semantics import letters_of, storable_revision
from shardforge.sql.catalog.stored_rows import put_locked, stored_rows, write_changes
from shardforge.txn.coordinator import Coordinator, Transaction
from shardforge.txn.internal import transact
from shardforge.txn.numbers.history import create_counter
from shardforge.versions import NEWEST

log = logging.getLogger("shardforge.catalog")

_TEMPLATE_ACL: Final = (Grant(0, "c", SUPERUSER), Grant(SUPERUSER, "CTc", SUPERUSER))
TEMPLATES: Final = (
    Database(
        TEMPLATE1,
        "template1",
        comment="default template for new databases",
        ctype=DEFAULT_CTYPE,
        template=True,
        acl=_TEMPLATE_ACL,
    ),
    Database(
        TEMPLATE0,
        "template0",
        comment="unmodifiable empty database",
        ctype=DEFAULT_CTYPE,
        template=True,
        closed=True,
        acl=_TEMPLATE_ACL,
    ),
)
"""The template databases. CREATE DATABASE copies template1 by default."""


async def prepare(coordinator: Coordinator, locale: str) -> None:
    """Write the missing objects. `locale` is the locale for a new cluster's databases, or ""."""

    async def write(transaction: Transaction) -> list[Role]:
        _, counter = await transaction.claim(codec.OID_COUNTER)  # serializes the processes
        created, old = await _missing(coordinator, locale)
        await write_changes(transaction, created)
        rows = {
            codec.descriptor_key("role", 0, r.id): codec.encode_row(0, replace(r, checked=True), NEWEST) for r in old
        }
        await put_locked(transaction, rows)
        if counter is None:
            transaction.put(codec.OID_COUNTER, codec.encode(FIRST_USER_OID + 1))
            await create_counter(transaction)
        return old

    old = await transact(coordinator, write) if any(await _missing(coordinator, locale)) else []
    names = [role.name for role in old if role.superuser and role.id != SUPERUSER]
    if names:
        log.warning(
            "privileges are now checked: existing login roles were unrestricted, so they have become superusers"
            " (%s). To restrict one, run ALTER ROLE name NOSUPERUSER, then GRANT the privileges that it needs",
            ", ".join(names),
        )


async def _missing(coordinator: Coordinator, locale: str) -> tuple[list[Change], list[Role]]:
    """The objects to create, and the roles that were stored before privileges were checked."""
    stored = await stored_rows(coordinator, codec.kind_prefix("database"), codec.kind_prefix("role"))
    found = [codec.decode_row(row)[1] for rows in stored for _, row in rows]
    created = [] if found else _first_objects(locale)
    # Add the templates that release 0.1.0 lacked. If the catalog log exists, a later release has already created them,
    # so a missing template was dropped by a user and must not be recreated.
    has_templates = any(isinstance(one, Database) and one.template for one in found)
    if not has_templates and await coordinator.read_latest(POSITION_KEY) is None:
        created += _with_schemas(TEMPLATES, "" if found else locale)
    revision = 0 if found else storable_revision(coordinator.cluster_version)
    return [_with_revision(change, revision) for change in created], [
        one for one in found if isinstance(one, Role) and not one.checked
    ]


def _first_objects(locale: str) -> list[Change]:
    role = Role(
        id=SUPERUSER,
        name="shardforge",
        superuser=True,
        create_database=True,
        create_role=True,
        replication=True,
        bypass_rls=True,
        checked=True,
    )
    databases = (
        Database(
            id=POSTGRES_DATABASE,
            name="postgres",
            comment="default administrative connection database",
            ctype=DEFAULT_CTYPE,
        ),
        Database(id=FIRST_USER_OID, name="shardforge", ctype=DEFAULT_CTYPE),
    )
    return [Change("role", 0, role.id, role), *_with_schemas(databases, locale)]


def _with_schemas(databases: Iterable[Database], locale: str) -> list[Change]:
    if locale:
        order = libc_order(locale)
        assert order is not None, "the node has checked its configuration"
        databases = [replace(one, collate=locale, ctype=locale, text_order=order) for one in databases]
    return [change for one in databases for change in (Change("database", 0, one.id, one), _public_schema(one.id))]


def _with_revision(change: Change, revision: int) -> Change:
    """Set a new database's revision and letter classification, if the cluster version can store them."""
    database = change.descriptor
    if not (revision and isinstance(database, Database)):
        return change
    return change._replace(descriptor=replace(database, revision=revision, letters=letters_of(database.ctype)))


def _public_schema(database_id: int) -> Change:
    """The schema that every new database has."""
    schema = Schema(PUBLIC_SCHEMA, "public", database_id, owner=DATABASE_OWNER, comment="standard public schema")
    return Change("schema", database_id, schema.id, schema)
