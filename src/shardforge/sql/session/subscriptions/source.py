"""What a subscription asks of its source. The queries suit PostgreSQL 13 and later."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge.errors import DatabaseError, QueryError
from shardforge.ports import Upstream
from shardforge.shard.calls import NOTHING
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.replication.descriptors import Subscription
from shardforge.sql.catalog.replication.positions import Receiving
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.cluster.survey import Question
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.replication.pgoutput import lsn_of, lsn_text

_SETTINGS: Final = (
    "SET datestyle = ISO; SET intervalstyle = postgres; SET extra_float_digits = 3; SET bytea_output = hex;"
    " SET search_path = ''; SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0;"
    " SET row_security = off"
)
"""Values are written so that they mean the same here, and a policy cannot silently hide rows from the copy."""
_WITH_FILTERS: Final = 150000
_WITH_GENERATED: Final = 180000


async def _receiving(instance: Instance, _: None) -> list[Receiving]:
    return list(instance.receiving.values())


RECEIVING: Final = Question("receiving", NOTHING, list[Receiving], _receiving)


class Copied(NamedTuple):
    """The columns of a table that the source publishes, and the statement that gives their rows."""

    columns: list[str]
    statement: str


def local_table(catalog: CatalogSnapshot, schema: str, name: str) -> Table:
    """The table that gets the rows of a published one. Raises: 42P01, 42809."""
    found = catalog.schema_by_name(schema) and catalog.relation(schema, name)
    if found is None:
        raise QueryError(f'relation "{schema}.{name}" does not exist', "42P01")
    if not isinstance(found, Table) or found.query is not None:
        raise QueryError(f'cannot use relation "{schema}.{name}" as logical replication target', "42809")
    return found


def check_columns(catalog: CatalogSnapshot, table: Table, sent: Sequence[str]) -> None:
    """Raises: 55000 unless a table has all the columns that the source sends."""
    own = {column.name for column in table.columns if not column.dropped}
    if missing := ", ".join(f'"{name}"' for name in sent if name not in own):
        name = ".".join(catalog.qualified_name(table))
        message = f'logical replication target relation "{name}" is missing replicated columns: {missing}'
        raise QueryError(message, "55000", hint="Add them with ALTER TABLE. The subscription then goes on by itself.")


class Source:
    """A replication connection to the source. Close it."""

    def __init__(self, upstream: Upstream, subscription: Subscription) -> None:
        self.upstream = upstream
        self._subscription = subscription
        self._publications = ", ".join(map(quote_literal, subscription.publications))

    @classmethod
    async def connect(cls, instance: Instance, subscription: Subscription) -> Source:
        """Raises: 08006."""
        assert instance.upstreams is not None, "a node that writes has them"
        upstream = await instance.upstreams.connect(subscription.connection, subscription.name)
        try:
            await upstream.rows(_SETTINGS)
        except BaseException:
            upstream.close()
            raise
        return cls(upstream, subscription)

    def close(self) -> None:
        """End the connection."""
        self.upstream.close()

    async def missing_publications(self) -> list[str]:
        """The subscription's publications that the source does not have."""
        rows = await self.upstream.rows(f"SELECT pubname FROM pg_publication WHERE pubname IN ({self._publications})")
        return [name for name in self._subscription.publications if [name] not in rows]

    async def tables(self) -> list[tuple[str, str]]:
        """The schemas and names of the published tables."""
        rows = await self.upstream.rows(
            f"SELECT DISTINCT schemaname, tablename FROM pg_publication_tables WHERE pubname IN ({self._publications})"
        )
        return sorted((str(schema), str(name)) for schema, name in rows)

    async def copied(self, schema: str, name: str, left_out: Sequence[str]) -> Copied:
        """How a table is copied, without some of its columns."""
        ask, table, version = self.upstream.rows, quote_qualified(schema, name), self.upstream.version
        oid = f"{quote_literal(table)}::regclass"
        published = (
            f"FROM pg_publication_tables WHERE pubname IN ({self._publications})"
            f" AND schemaname = {quote_literal(schema)} AND tablename = {quote_literal(name)}"
        )
        wanted = "" if version >= _WITH_GENERATED else " AND attgenerated = ''"
        filters: list[str | None] = []
        if version >= _WITH_FILTERS:
            wanted += f" AND attname IN (SELECT unnest(attnames) {published})"
            filters = [text for (text,) in await ask(f"SELECT rowfilter {published}")]
        rows = await ask(
            f"SELECT attname FROM pg_attribute WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped{wanted}"
            " ORDER BY attnum"
        )
        columns = [str(column) for (column,) in rows if column not in left_out]
        only = "" if await ask(f"SELECT relkind FROM pg_class WHERE oid = {oid}") == [["p"]] else "ONLY "
        where = " WHERE " + " OR ".join(f"({text})" for text in filters) if filters and all(filters) else ""
        listed = ", ".join(map(quote_identifier, columns))
        return Copied(columns, f"COPY (SELECT {listed} FROM {only}{table}{where}) TO STDOUT")

    async def create_slot(self, name: str) -> None:
        """Make the slot that keeps the changes from now on."""
        await self.upstream.rows(f"CREATE_REPLICATION_SLOT {_quoted(name)} LOGICAL pgoutput NOEXPORT_SNAPSHOT")

    async def drop_slot(self, name: str) -> bool:
        """Drop a slot once its worker has gone. False: there is none."""
        try:
            await self.upstream.rows(f"DROP_REPLICATION_SLOT {_quoted(name)} WAIT")
        except DatabaseError as error:
            if error.sqlstate != "42704":
                raise
            return False
        return True

    async def export(self, slot: str) -> tuple[int, str]:
        """A position, and a snapshot that has the commits before it. It lasts until the next command."""
        [row] = await self.upstream.rows(f"CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")
        return lsn_of(str(row[1])), str(row[2])

    async def adopt(self, snapshot: str) -> None:
        """Read as of an exported snapshot from now on."""
        await self.upstream.rows("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        await self.upstream.rows(f"SET TRANSACTION SNAPSHOT {quote_literal(snapshot)}")

    async def start(self, position: int) -> None:
        """Begin the stream of the transactions that commit at a position or later."""
        names = ",".join(map(_quoted, self._subscription.publications)).replace("'", "''")
        await self.upstream.rows(
            f"START_REPLICATION SLOT {_quoted(self._subscription.slot or '')} LOGICAL {lsn_text(position)}"
            f" (proto_version '1', publication_names '{names}')"
        )


def _quoted(name: str) -> str:
    """Replication commands have key words of their own."""
    return '"' + name.replace('"', '""') + '"'
