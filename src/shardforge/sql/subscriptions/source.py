"""Implements the queries and commands that a subscription sends to its *source*, the publishing server.

They work with PostgreSQL 13 and later.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from shardforge.errors import DatabaseError, QueryError
from shardforge.ports import Upstream
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.replication.connections import UNHINDERED
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.replication.pgoutput import lsn_of, lsn_text
from shardforge.sql.session.instance import Instance

_SETTINGS: Final = (
    "SET datestyle = ISO; SET intervalstyle = postgres; SET extra_float_digits = 3; SET bytea_output = hex;"
    " SET search_path = ''"
)
"""These settings make the source output values in a form that parses to the same values locally."""
_WITH_FILTERS: Final = 150000
_WITH_GENERATED: Final = 180000
_DEFINITIONS: Final = """
    WITH RECURSIVE tree AS (
        SELECT nspname, relname, c.oid, relfilenode, true AS named
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE (nspname, relname) IN (VALUES {names})
        UNION ALL
        SELECT t.nspname, t.relname, c.oid, c.relfilenode, false
        FROM tree t JOIN pg_inherits ON inhparent = t.oid JOIN pg_class c ON c.oid = inhrelid WHERE relispartition)
    SELECT nspname, relname, t.oid, relfilenode, attnum, attname, atttypid
    FROM tree t LEFT JOIN pg_attribute ON named AND attrelid = t.oid AND attnum > 0 AND NOT attisdropped
    ORDER BY t.oid, attnum"""
_PARENTS: Final = """
    SELECT cn.nspname, c.relname, pn.nspname, p.relname FROM pg_inherits
    JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace cn ON cn.oid = c.relnamespace
    JOIN pg_class p ON p.oid = inhparent JOIN pg_namespace pn ON pn.oid = p.relnamespace
    WHERE p.relkind = 'p'"""

type Name = tuple[str, str]
"""The schema and the name of a table."""
type Definition = list[list[str | None]]
"""Everything that determines what a query on a name reads: the table, columns, partitions and their relfilenodes."""


class Copied(NamedTuple):
    """The columns of a table that the source publishes, and the FROM and WHERE clauses of its rows."""

    columns: list[str]
    clauses: str


def local_table(catalog: CatalogSnapshot, schema: str, name: str) -> Table:
    """Return the local table that receives the rows of a published table. Raises: 42P01, 42809."""
    found = catalog.schema_by_name(schema) and catalog.relation(schema, name)
    if found is None:
        raise QueryError(f'relation "{schema}.{name}" does not exist', "42P01")
    if not isinstance(found, Table) or found.query is not None:
        raise QueryError(f'cannot use relation "{schema}.{name}" as logical replication target', "42809")
    return found


def check_columns(catalog: CatalogSnapshot, table: Table, sent: Sequence[str]) -> None:
    """Raise 55000 unless the table has all the columns that the source sends."""
    local_columns = {column.name for column in table.columns if not column.dropped}
    if missing := ", ".join(f'"{name}"' for name in sent if name not in local_columns):
        name = ".".join(catalog.qualified_name(table))
        message = f'logical replication target relation "{name}" is missing replicated columns: {missing}'
        raise QueryError(
            message, "55000", hint="Add them with ALTER TABLE. The subscription then resumes automatically."
        )


class Source:
    """A replication connection to the source. The caller must close it."""

    def __init__(self, upstream: Upstream, subscription: Subscription) -> None:
        self.upstream = upstream
        self._subscription = subscription
        self._publications = ", ".join(map(quote_literal, subscription.publications))

    @classmethod
    async def connect(cls, instance: Instance, subscription: Subscription) -> Source:
        """Connect to a subscription's source. Raises: 08006."""
        assert instance.upstreams is not None, "a writable node has upstreams"
        upstream = await instance.upstreams.connect(subscription.connection, subscription.name)
        try:
            await upstream.rows(f"{_SETTINGS}; {UNHINDERED}")
        except BaseException:
            upstream.close()
            raise
        return cls(upstream, subscription)

    def close(self) -> None:
        """Close the connection."""
        self.upstream.close()

    async def missing_publications(self) -> list[str]:
        """Return the subscription's publications that the source does not have."""
        rows = await self.upstream.rows(f"SELECT pubname FROM pg_publication WHERE pubname IN ({self._publications})")
        return [name for name in self._subscription.publications if [name] not in rows]

    async def tables(self) -> list[Name]:
        """Return the published tables as (schema, name), omitting partitions whose ancestor is published too."""
        rows = await self.upstream.rows(
            f"SELECT DISTINCT schemaname, tablename FROM pg_publication_tables WHERE pubname IN ({self._publications})"
        )
        published = {(str(schema), str(name)) for schema, name in rows}
        parents = {(str(a), str(b)): (str(c), str(d)) for a, b, c, d in await self.upstream.rows(_PARENTS)}

        def is_covered(name: Name) -> bool:
            return name in parents and (parents[name] in published or is_covered(parents[name]))

        return sorted(name for name in published if not is_covered(name))

    async def definitions(self, names: Collection[Name]) -> dict[Name, Definition]:
        """Return the definitions of those named tables that exist. This takes no locks."""
        listed = ", ".join(f"({quote_literal(schema)}, {quote_literal(name)})" for schema, name in names)
        found: dict[Name, Definition] = {}
        for schema, name, *facts in await self.upstream.rows(_DEFINITIONS.format(names=listed)):
            found.setdefault((str(schema), str(name)), []).append(facts)
        return found

    async def has_snapshot_catalog(self) -> bool:
        """Whether the source's transactions see the catalog as of their snapshot.

        That is true of PostgreSQL. If the source is ShardForge, they see the latest catalog.
        """
        return "ShardForge" not in str(await self.upstream.rows("SHOW server_version"))

    async def copied(self, schema: str, name: str, left_out: Sequence[str]) -> Copied:
        """Return the columns and rows to copy from a table, omitting the columns in `left_out`.

        Raises: 55000 if the table is no longer published.
        """
        version = self.upstream.version
        column_filter = "" if version >= _WITH_GENERATED else " AND attgenerated = ''"
        column_filter += " AND attname = ANY (attnames)" if version >= _WITH_FILTERS else ""
        rows = await self.upstream.rows(
            f"SELECT relkind, {'rowfilter' if version >= _WITH_FILTERS else 'NULL'}, attname FROM pg_publication_tables"
            " JOIN pg_namespace n ON nspname = schemaname"
            " JOIN pg_class c ON relnamespace = n.oid AND relname = tablename"
            f" LEFT JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped{column_filter}"
            f" WHERE pubname IN ({self._publications})"
            f" AND schemaname = {quote_literal(schema)} AND tablename = {quote_literal(name)} ORDER BY attnum"
        )
        if not rows:
            subscription = quote_identifier(self._subscription.name)
            hint = f"Publish it again, or run ALTER SUBSCRIPTION {subscription} REFRESH PUBLICATION."
            raise QueryError(f'the source no longer publishes table "{schema}.{name}"', "55000", hint=hint)
        kinds, filters, columns = (list(dict.fromkeys(values)) for values in zip(*rows, strict=True))
        only = "" if kinds == ["p"] else "ONLY "
        where = " WHERE " + " OR ".join(f"({text})" for text in filters) if all(filters) else ""
        sent = [column for column in columns if column is not None and column not in left_out]
        return Copied(sent, f"FROM {only}{quote_qualified(schema, name)}{where}")

    async def create_slot(self, name: str) -> None:
        """Create the slot that retains the changes from now on."""
        await self.upstream.rows(f"CREATE_REPLICATION_SLOT {_quoted(name)} LOGICAL pgoutput NOEXPORT_SNAPSHOT")

    async def drop_slot(self, name: str) -> bool:
        """Drop a slot, waiting for its worker to disconnect. Returns False if there is no such slot."""
        try:
            await self.upstream.rows(f"DROP_REPLICATION_SLOT {_quoted(name)} WAIT")
        except DatabaseError as error:
            if error.sqlstate != "42704":
                raise
            return False
        return True

    async def export(self, slot: str) -> tuple[int, str]:
        """Return a position, and an exported snapshot that contains the commits before it.

        The snapshot is valid until the next command.
        """
        [row] = await self.upstream.rows(f"CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")
        return lsn_of(str(row[1])), str(row[2])

    async def adopt(self, snapshot: str) -> None:
        """Read as of an exported snapshot from now on."""
        await self.upstream.rows(
            "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY;"
            f" SET TRANSACTION SNAPSHOT {quote_literal(snapshot)}; SAVEPOINT unlocked"
        )

    async def unlock(self) -> None:
        """Release the locks of the tables that were read since `adopt`, and keep the snapshot."""
        await self.upstream.rows("ROLLBACK TO unlocked")

    async def start(self, position: int) -> None:
        """Start streaming the transactions that commit at or after `position`."""
        names = ",".join(map(_quoted, self._subscription.publications)).replace("'", "''")
        await self.upstream.rows(
            f"START_REPLICATION SLOT {_quoted(self._subscription.slot or '')} LOGICAL {lsn_text(position)}"
            f" (proto_version '1', publication_names '{names}')"
        )


def _quoted(name: str) -> str:
    """Quote a name unconditionally, because replication commands have their own keywords."""
    return '"' + name.replace('"', '""') + '"'
