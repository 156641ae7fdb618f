"""Implements `--shard-by`, which gives the cluster's tables the layout that `shardforge advise` proposes.

The advice comes from the source, which has the statistics, but respects the layouts that the cluster already has.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.migration.findings import Definition
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Connection, Server
from shardforge.tenancy import script
from shardforge.tenancy.advice import advise
from shardforge.tenancy.catalog import read_database
from shardforge.tenancy.model import Database
from shardforge.tenancy.ownership import Tenancy, tenancy_of

GUESS: Final = "auto"


class Layout:
    """The advice for a migration's source."""

    def __init__(self, source: Server, tenant: str) -> None:
        """`tenant` is a name or `GUESS`. Raises QueryError if it identifies no tenant."""
        self._there, self._named = read_database(source.rows), None if tenant == GUESS else tenant
        self._tenancy(self._there)  # fails before the migration has changed anything

    def _tenancy(self, database: Database) -> Tenancy:
        tenancy = tenancy_of(database, self._named)
        if tenancy is None:
            raise QueryError("no tenant was found in the source", "42704", hint="Name its table with --shard-by.")
        return tenancy

    def missing(self, target: Connection, left_out: Selection) -> tuple[str, list[Definition]]:
        """Return a summary of the layout, and the parts of it that the migrated tables do not have yet."""
        here = read_database(lambda query: target.execute(query.encode()).fetchall())
        moving = left_out.others(here.tables)
        tables = dict(self._there.tables)
        for name in tables.keys() & moving.keys():
            tables[name] = tables[name]._replace(shard_key=moving[name].shard_key, sharding=moving[name].sharding)
        database = Database(tables, here.default_shard_keys)
        advice = advise(database, self._tenancy(database))
        advice = advice._replace(proposals=tuple(one for one in advice.proposals if one.table.name in moving))
        schemas = {table.schema for table in moving.values()}
        steps = [Definition(f"shard key of {one.table.name}", script.set_shard_key(one)) for one in advice.proposals]
        steps += [
            Definition(f"default shard key of schema {schema}", script.set_default(schema, column))
            for schema, column in advice.defaults.items()
            if schema in schemas
        ]
        return script.summary_of(advice), steps
