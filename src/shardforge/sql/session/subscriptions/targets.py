"""Applies the changes of one published table by SQL, so that its constraints, indexes and partitions work as ever.

Changes are gathered by key, and only each row's net change is made: deletes, then updates, then inserts, each as one
statement over arrays of texts. What cannot be gathered is applied alone, after all that came before it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any, Final, TypeAlias

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.replication.publishing import identity_index
from shardforge.sql.parse import parse
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.replication.pgoutput import DELETE, INSERT, UNCHANGED, Relation, RowChange, Values
from shardforge.sql.session.session import Session
from shardforge.sql.session.subscriptions.source import check_columns
from shardforge.sql.stored.shown import Reader
from shardforge.sql.types.values import Array

Key: TypeAlias = tuple[Any, ...]

_PLACE: Final = (("tableoid", "oid"), ("ctid", "tid"))
"""The key of a row in a table that has no other."""
STATEMENTS_MAX: Final = 64
"""Each combination of unchanged large values has its own UPDATE."""


class Target:
    """A local table, as long as its definition and the source's stay the same."""

    def __init__(self, session: Session, relation: Relation, table: Table) -> None:
        """Raises: 55000 if the table lacks columns."""
        catalog, names = session.catalog, [column.name for column in relation.columns]
        check_columns(catalog, table, names)
        self.relation, self.table = relation, table
        self.name = ("ONLY " if table.partitioning is None else "") + quote_qualified(relation.schema, relation.name)
        self.fires = any(t.enabled in "RA" for one in with_partitions(catalog, table) for t in one.triggers)
        """Whether triggers look at the changes, and so must see them in their order."""
        self.missed = 0
        """How many rows were to be updated or deleted, and were not there."""
        self._session = session
        own, reader = {one.name: one for one in table.columns if not one.dropped}, Reader(catalog, (), session.settings)
        self._columns = [(quote_identifier(name), reader.type_name(own[name].type_oid)) for name in names]
        self._written = [place for place, name in enumerate(names) if own[name].generated is None]
        self._keys = [place for place, column in enumerate(relation.columns) if column.identifies]
        if relation.identity == "f":  # any key of ours finds the row, and does so quickly
            index = identity_index(table) or table.indexes[0]
            wanted = {part.column_id for part in index.columns}
            self._keys = [place for place, name in enumerate(names) if own[name].id in wanted]
            self._keys = self._keys if len(self._keys) == len(wanted) else []
        self._prepared: dict[str, Prepared] = {}
        self._deletes: dict[Key, None] = {}
        self._updates: dict[Key, Values] = {}
        self._inserts: dict[Key | int, Values] = {}

    def key_text(self, change: RowChange) -> str:
        """The row of a change, for messages."""
        row, places = change.old or change.new or [], self._keys or self._written
        values = ("null" if row[place] is None else str(row[place])[:100] for place in places)
        return f"({', '.join(self._columns[place][0] for place in places)})=({', '.join(values)})"

    def _key(self, row: Values) -> Key:
        return tuple([row[place] for place in self._keys])

    # ---- gathering -------------------------------------------------------------------------------

    def gather(self, change: RowChange) -> bool:
        """Keep a change for `flush`. False: it has to be applied `alone`."""
        kind, _, old, new = change
        inserts, updates = self._inserts, self._updates
        if not self._keys:
            if kind == INSERT and new is not None:
                inserts[len(inserts)] = new
            return kind == INSERT
        key = self._key(old or new or [])
        if new is None:
            if inserts.pop(key, None) is None:
                updates.pop(key, None)
                self._deletes[key] = None
        elif kind == INSERT:
            if key in inserts or key in updates:
                return False
            inserts[key] = new
        elif (old is not None and self._key(new) != key) or (key in self._deletes and key not in inserts):
            return False
        else:
            kept = inserts if key in inserts else updates
            if UNCHANGED in new and key in kept:
                new = [earlier if value is UNCHANGED else value for earlier, value in zip(kept[key], new, strict=True)]
            kept[key] = new
        return True

    async def flush(self) -> None:
        """Apply what is gathered."""
        deletes, updates, inserts = self._deletes, self._updates, self._inserts
        self._deletes, self._updates, self._inserts = {}, {}, {}
        if deletes:
            await self._delete(list(deletes))
        alike: dict[tuple[int, ...], list[Key]] = defaultdict(list)
        others = tuple([place for place in self._written if place not in self._keys])
        for key, row in updates.items():
            places = tuple([place for place in others if row[place] is not UNCHANGED]) if UNCHANGED in row else others
            alike[places].append((*key, *[row[place] for place in places]))
        for places, rows in alike.items():
            if places:
                await self._update(places, rows)
        if inserts:
            await self._insert(inserts.values())

    async def alone(self, change: RowChange) -> None:
        """Apply one change, after `flush`."""
        kind, _, old, new = change
        if kind == INSERT:
            await self._insert([new or []])
            return
        key = self._key(old or new or []) if self._keys else await self._place_of(old)
        if key is None:
            self.missed += 1
        elif kind == DELETE or new is None:
            await self._delete([key])
        else:
            places = [place for place in self._written if new[place] is not UNCHANGED]
            await self._update(places, [(*key, *[new[place] for place in places])])

    # ---- statements ------------------------------------------------------------------------------

    async def _place_of(self, old: Values | None) -> Key | None:
        """One of the rows with these values. Texts are compared, as some types have no equality."""
        if old is None:
            raise QueryError(f'publisher did not send the replica identity of table "{self.relation.name}"', "55000")
        columns = [self._columns[place] for place in self._written]
        same = (f"t.{name}::text IS NOT DISTINCT FROM {cast}::text" for name, cast in _casts(columns))
        text = (
            f"SELECT t.tableoid::text, t.ctid::text FROM {self.name} t, {_arrays(len(columns))}"
            f" WHERE {' AND '.join(same)} LIMIT 1"
        )
        rows, _ = await self._run(text, [[old[place] for place in self._written]])
        return tuple(rows[0]) if rows else None

    def _key_columns(self) -> Sequence[tuple[str, str]]:
        return [self._columns[place] for place in self._keys] or _PLACE

    async def _delete(self, keys: list[Key]) -> None:
        columns = self._key_columns()
        same = " AND ".join(f"t.{name} = {cast}" for name, cast in _casts(columns))
        _, count = await self._run(f"DELETE FROM {self.name} t USING {_arrays(len(columns))} WHERE {same}", keys)
        self.missed += max(len(keys) - count, 0)

    async def _update(self, places: Sequence[int], rows: list[Key]) -> None:
        """Each row has its key, and then the values of some columns."""
        keys = self._key_columns()
        casts = _casts([*keys, *(self._columns[place] for place in places)])
        same = " AND ".join(f"t.{name} = {cast}" for name, cast in casts[: len(keys)])
        assigned = ", ".join(f"{name} = {cast}" for name, cast in casts[len(keys) :])
        _, count = await self._run(f"UPDATE {self.name} t SET {assigned} FROM {_arrays(len(casts))} WHERE {same}", rows)
        self.missed += max(len(rows) - count, 0)

    async def _insert(self, rows: Collection[Values]) -> None:
        casts = _casts([self._columns[place] for place in self._written])
        names, values = (", ".join(part) for part in zip(*casts, strict=True))
        table = self.name.removeprefix("ONLY ")
        text = f"INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE SELECT {values} FROM {_arrays(len(casts))}"
        whole = len(casts) == len(self._columns)
        await self._run(text, rows if whole else [[row[place] for place in self._written] for row in rows])

    async def _run(self, text: str, rows: Collection[Sequence[Any]]) -> tuple[list[tuple[Any, ...]], int]:
        """Run a statement with an array for each column of the rows. Returns its rows, and the number in its tag."""
        session, prepared = self._session, self._prepared.get(text)
        if prepared is None or not session.is_fresh(prepared):
            [statement] = parse(text)
            for item in statement.node.get("UpdateStmt", {}).get("targetList", []):
                item["ResTarget"]["overriding"] = True
            if len(self._prepared) >= STATEMENTS_MAX:
                self._prepared.clear()
            prepared = self._prepared[text] = session.prepare_parsed(statement)
        found, tag = await session.fetch_all(
            await session.run(prepared, [Array(one) for one in zip(*rows, strict=True)])
        )
        return found, int(tag.rpartition(" ")[2])


async def truncate(session: Session, targets: Sequence[Target], *, restart: bool) -> None:
    """Empty tables. A partitioned one is named too if all its partitions are, as its foreign keys demand."""
    catalog, emptied = session.catalog, {target.table.id for target in targets}
    names = [target.name for target in targets]
    for table in catalog.tables():
        leaves = {one.id for one in with_partitions(catalog, table) if one.partitioning is None}
        if table.partitioning is not None and leaves and leaves <= emptied:
            names.append(quote_qualified(*catalog.qualified_name(table)))
    await session.execute(f"TRUNCATE {', '.join(names)}{' RESTART IDENTITY' * restart}")


def _casts(columns: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """The name of each column, and its value in the row `u` of `_arrays`."""
    return [(name, f"u.c{place}::{type_name}") for place, (name, type_name) in enumerate(columns)]


def _arrays(count: int) -> str:
    arrays = ", ".join(f"${place + 1}::text[]" for place in range(count))
    return f"unnest({arrays}) u ({', '.join(f'c{place}' for place in range(count))})"
