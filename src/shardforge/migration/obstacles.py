"""Checks for problems that would block a migration or prolong its cutover. Every trial change is undone."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import psycopg

from shardforge.errors import QueryError
from shardforge.migration import large_objects
from shardforge.migration.findings import Finding, listed
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Server, reason_of
from shardforge.migration.source_changes import PLUGIN
from shardforge.migration.tables import RELATIONS, UNDUMPED, Table, relations_of
from shardforge.migration.way_back import REVERSE
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.replication.moves import MOVE

OLDEST_VERSION: Final = 13
SLOTS: Final = 2
CONNECTIONS: Final = 3
"""The number of replication connections that the initial copy uses."""
_TRIAL: Final = "shardforge_trial"
_MANAGED: Final = {"rds.logical_replication": "1", "cloudsql.logical_decoding": "on"}
"""The settings that managed providers offer instead of wal_level."""
_RIGHTS: Final = f"""
    SELECT nspname, relname, pg_get_userbyid(relowner), relkind <> 'r' OR pg_has_role(relowner, 'USAGE'),
        has_schema_privilege(n.oid, 'USAGE'), has_table_privilege(c.oid, 'SELECT'),
        relkind = 'r' AND row_security_active(c.oid), relkind = 'S'
    FROM {RELATIONS} AND relkind IN ('r', 'p', 'S') ORDER BY 1, 2"""
_REPLICATION: Final = f"""
    SELECT 'publication', pubname FROM pg_publication WHERE pubname !~ '^{MOVE}' UNION ALL
    SELECT 'subscription', subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
    WHERE datname = current_database() AND subname <> '{REVERSE}' ORDER BY 1, 2"""
_FUNCTIONS: Final = """
    SELECT oid::regprocedure::text FROM pg_proc WHERE NOT has_function_privilege(oid, 'EXECUTE') AND proname IN (
        'pg_logical_emit_message', 'pg_create_logical_replication_slot', 'pg_drop_replication_slot',
        'pg_logical_slot_peek_changes', 'pg_replication_slot_advance')"""


def check_server(source: Server) -> Iterator[Finding]:
    """Check that the source and its user meet the requirements for logical replication."""
    if source.version < OLDEST_VERSION:
        yield Finding("the source", f"it is older than PostgreSQL {OLDEST_VERSION}")
    elif source.value("SELECT pg_is_in_recovery()"):
        yield Finding("the source", "it is a standby, so it cannot create publications")
    else:
        settings = list(_check_settings(source))
        yield from settings
        yield from _check_user(source, tries_slot=not settings)


def _check_settings(source: Server) -> Iterator[Finding]:
    is_superuser = source.value("SHOW is_superuser") == "on"

    def needed(name: str, value: object) -> Finding:
        how = "" if is_superuser else ". On a managed service, set it in the provider's parameters"
        remedy = f"ALTER SYSTEM SET {name} = {value}" if is_superuser else ""
        return Finding(name, f"it must be {value}, which requires restarting the source{how}", remedy)

    if source.value("SHOW wal_level") != "logical":
        own = (item for item in _MANAGED.items() if source.value("SELECT current_setting(%s, true)", item[:1]))
        yield needed(*next(own, ("wal_level", "logical")))
    for name, more, used in (
        ("max_replication_slots", SLOTS, "pg_replication_slots WHERE (database, slot_name ~ '^shardforge_')"),
        (
            "max_wal_senders",
            CONNECTIONS,
            "pg_stat_replication WHERE (current_database(), application_name ~ '^shardforge')",
        ),
    ):
        wanted = more + source.value(f"SELECT count(*) FROM {used} IS DISTINCT FROM (current_database(), true)")
        if int(source.value(f"SHOW {name}")) < wanted:
            yield needed(name, wanted)


def _check_user(source: Server, *, tries_slot: bool) -> Iterator[Finding]:
    user, database = map(quote_identifier, source.rows("SELECT current_user, current_database()")[0])
    if why := source.refusal(f"CREATE PUBLICATION {_TRIAL}"):
        yield Finding("a publication", why, f"GRANT CREATE ON DATABASE {database} TO {user}")
    for (function,) in source.rows(_FUNCTIONS):
        yield Finding(
            function, "the user lacks permission to call it", f"GRANT EXECUTE ON FUNCTION {function} TO {user}"
        )
    try:
        source.connect(replication="database").close()
    except psycopg.Error as error:
        # Amazon RDS grants the replication privilege through a role. If the user is already a member, there is no
        # statement to suggest.
        member = source.value("SELECT pg_has_role(oid, 'USAGE') FROM pg_roles WHERE rolname = 'rds_replication'")
        lacks_right = "to start wal" in str(error).lower()
        remedy = f"ALTER ROLE {user} REPLICATION" if member is None else f"GRANT rds_replication TO {user}"
        remedy = remedy if lacks_right and not member else ""
        yield Finding("a replication connection", reason_of(error), remedy, blocks=not (lacks_right and member))
    else:
        yield from _check_plugin(source) if tries_slot else ()


def _check_plugin(source: Server) -> Iterator[Finding]:
    slot = f"pg_create_logical_replication_slot('{_TRIAL}_' || pg_backend_pid(), '{PLUGIN}', true)"
    try:
        source.connection.execute(
            f"SET LOCAL lock_timeout = '2s'; SELECT pg_drop_replication_slot(slot_name) FROM {slot}"
        )
    except psycopg.errors.LockNotAvailable:
        why = "creating a slot has to wait for it to end. See pg_stat_activity and pg_prepared_xacts"
        yield Finding("a long transaction on the source", why, blocks=False)
    except psycopg.Error as error:
        why = f"{reason_of(error)}. Without it, --finish reads all rows while writes are stopped"
        yield Finding(f"the plugin {PLUGIN}", why, blocks=False)


def of_tables(source: Server, tables: dict[str, Table], left_out: Selection) -> Iterator[Finding]:
    """Report the data that cannot be read or published, and the data that is not replicated normally."""
    user, other = (
        quote_identifier(source.value("SELECT current_user")),
        "To skip it, use --exclude-table or --exclude-schema",
    )
    relations = left_out.others({quote_qualified(*row[:2]): row for row in source.rows(_RIGHTS)})
    for name, (schema, _, owner, owns, has_usage, can_select, filtered, is_sequence) in relations.items():
        what = f"{'sequence' if is_sequence else 'table'} {name}"
        if not owns and name in tables and tables[name].publication:
            yield Finding(what, f"only its owner can publish it. {other}", f"GRANT {quote_identifier(owner)} TO {user}")
        elif not (has_usage and can_select):
            privilege = f"SELECT ON {name}" if has_usage else f"USAGE ON SCHEMA {quote_identifier(schema)}"
            yield Finding(what, f"the user cannot read it. {other}", f"GRANT {privilege} TO {user}")
        elif filtered:
            yield Finding(what, f"row security hides rows from the user. {other}", f"ALTER ROLE {user} BYPASSRLS")
    yield from check_replica_identities(tables.values())
    undumped = f"SELECT oid::regclass::text FROM pg_class WHERE oid IN ({UNDUMPED})"
    for kind, noun, loss in (("r", "table", "its rows are not migrated"), ("S", "sequence", "its value is reset")):
        for (name,) in source.rows(f"{undumped} AND relkind = '{kind}'"):
            why = f"{loss}, because its extension has not marked it for dumps"
            yield Finding(f"{noun} {name}", why, blocks=False, loss="extension-data")
    yield from large_objects.obstacles(source)
    for kind, name in source.rows(_REPLICATION):
        yield Finding(f"{kind} {name}", "it is not migrated", blocks=False, loss="replication")


def check_replica_identities(tables: Iterable[Table]) -> Iterator[Finding]:
    """Report the tables whose changes are not fully replicated."""
    for table in tables:
        what, alter = f"table {table.name}", f"ALTER TABLE {table.name}"
        if not table.logged:
            why = "--finish copies an unlogged table while writes are stopped"
            yield Finding(what, why, f"{alter} SET LOGGED" if table.can_be_logged else "", blocks=False)
        elif not table.identified:
            identity = f"USING INDEX {quote_identifier(table.keys[0].name)}" if table.keys else "FULL"
            remedy = f"{alter} REPLICA IDENTITY {identity}" if table.keys or table.can_be_full else ""
            why = "no changes are replicated. --finish copies the table"
            if table.publication:
                why = "only inserts are replicated. If rows change, --finish copies the table again"
            yield Finding(what, f"without a replica identity, {why} while writes are stopped", remedy, blocks=False)


def check_cluster(source: Server, cluster: Server) -> Iterator[Finding]:
    """Check that the cluster user can create a subscription, and that its node can reach the source."""
    if why := subscription_refusal(cluster, source.dsn_with_password):
        yield Finding("the cluster's subscription", why)


def of_other_moves(source: Server) -> Iterator[Finding]:
    """Report subscriptions and slots that another migration has left on the source."""
    why = "the source is part of another migration. End that migration unless you still need it"
    if source.subscribes(REVERSE):
        yield Finding(f"subscription {REVERSE}", why, f"DROP SUBSCRIPTION {REVERSE}")
    if source.has_slot(slot := source.slot_name(MOVE)):
        yield Finding(f"slot {slot}", why, f"SELECT pg_drop_replication_slot('{slot}')")


def of_database(target: Server, tables: Iterable[str], *, data_only: bool) -> Iterator[Finding]:
    """Report existing tables on the cluster that conflict with the migration."""
    both = sorted(relations_of(target, "relkind = 'r'").keys() & tables)
    why = "it already exists on the cluster. Choose another --database, or use --data-only to fill empty tables"
    if data_only:
        both = [name for name in both if target.rows(f"SELECT FROM ONLY {name} LIMIT 1")]
        why = "it already has rows on the cluster"
    if both:
        yield Finding(f"table {listed(both)}", why)


def subscription_refusal(subscriber: Server, dsn: str | None) -> str:
    """Return the reason why a server cannot subscribe to `dsn`, or "" if it can.

    Without a `dsn`, only the user's privilege is tested.
    """
    try:
        literal = subscriber.connection_literal(dsn) if dsn else "'password=unused'"
    except QueryError as error:
        return error.message
    return subscriber.refusal(
        f"CREATE SUBSCRIPTION {_TRIAL} CONNECTION {literal} PUBLICATION {_TRIAL}"
        f" WITH (connect = {dsn is not None}, enabled = false, create_slot = false, copy_data = false)"
    )
