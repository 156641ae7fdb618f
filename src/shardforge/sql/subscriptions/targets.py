"""Applies the changes of one published table through SQL, so that constraints, indexes and partitions work as usual.

The subscription's `applier` has one `Target` for each table of the *source* (the publisher). Changes are batched by
key, and only each row's net change is applied: first deletes, then updates, then inserts, each as one statement over
text arrays. A change that cannot be batched is applied individually, after all earlier changes.

Statement boundaries therefore differ from those on the source, so deferrable constraints are checked only at commit.
Until then, two rows can have the same deferrable key. Such a key only narrows the search, and the row is identified by
all its values.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.bind.definitions import INTERNAL, marked
from shardforge.sql.bind.expressions.coercion import element_of
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.quoting import quote_identifier, quote_qualified
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse
from shardforge.sql.replication.pgoutput import DELETE, INSERT, UNCHANGED, UPDATE, Relation, RowChange, Values
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.session import Session
from shardforge.sql.stored.shown import Reader
from shardforge.sql.subscriptions.lookups import Lookup, key_positions, lookups
from shardforge.sql.subscriptions.source import check_columns
from shardforge.sql.types.registry import coercion, input_function, output_function
from shardforge.sql.types.values import Array

type Key = tuple[Any, ...]
type Column = tuple[str, str]
"""A column's name and type name, as written in a statement."""

_ROW_ID_COLUMNS: Final = (("tableoid", "oid"), ("ctid", "tid"))
"""The columns that identify a row in a table without a key."""
STATEMENTS_MAX: Final = 64
"""The maximum number of prepared statements per table. Each set of unchanged TOASTed values needs its own UPDATE."""


class _Search(NamedTuple):
    """The predicate that finds one row: the columns or expressions equal `key`, and the `conditions` hold."""

    columns: list[Column]
    key: list[Any]
    conditions: list[str]


class Target:
    """Applies changes to one local table. It is invalidated when the local or the source definition changes."""

    def __init__(self, session: Session, relation: Relation, table: Table, *, skips_conflicts: bool) -> None:
        """With `skips_conflicts`, an insert with a duplicate key is skipped. Raises: 55000 if columns are missing."""
        catalog, names = session.catalog, [column.name for column in relation.columns]
        check_columns(catalog, table, names)
        self.relation, self.table = relation, table
        self.name = ("ONLY " if table.partitioning is None else "") + quote_qualified(relation.schema, relation.name)
        self._parts = list(with_partitions(catalog, table))
        self.fires = any(t.enabled in "RA" and t.row for one in self._parts for t in one.triggers)
        """Whether row triggers fire for the changes, which must then be applied in their original order."""
        self.missed: Counter[int] = Counter()
        """The number of updates and deletes that matched no row, by kind."""
        self.unsent = 0
        """The number of inserted rows that arrived without one of their TOASTed values."""
        self._session = session
        self._deferrable = [index.constraint_oid for one in self._parts for index in one.indexes if index.deferrable]
        own, reader = {one.name: one for one in table.columns if not one.dropped}, Reader(catalog, (), session.settings)
        self._columns = [(quote_identifier(name), reader.type_name(own[name].type_oid)) for name in names]
        self._coercions = [
            (position, coerce)
            for position, sent in enumerate(relation.columns)
            if (sent.type_oid, sent.typmod) != (own[sent.name].type_oid, own[sent.name].typmod)
            and (coerce := _typmod_coercion(session, own[sent.name].type_oid, own[sent.name].typmod))
        ]
        self._equals = {quote_identifier(name): _equality(reader, own[name].type_oid) for name in names}
        self._written = [position for position, name in enumerate(names) if own[name].generated is None]
        self._keys = [position for position, column in enumerate(relation.columns) if column.identifies]
        self._has_full_identity = relation.identity == "f"
        """Whether the source identifies a row by all its values (REPLICA IDENTITY FULL)."""
        sent = [own[name].id for name in names]
        if self._has_full_identity:  # any local key finds the row efficiently
            self._keys = key_positions(table, sent)
        self._lookups = lookups(reader, table, sent) if self._has_full_identity and not self._keys else []
        self._types: dict[str, str] = {}
        for text, type_oid, _ in (term for lookup in self._lookups for term in lookup.terms):
            self._types[text], self._equals[text] = reader.type_name(type_oid), _equality(reader, type_oid)
        may_conflict = any(one.is_primary_key if one.primary else one.unique or one.exclusion for one in table.indexes)
        self._on_conflict = " ON CONFLICT DO NOTHING" * (skips_conflicts and may_conflict and not self._deferrable)
        self._prepared: dict[str, Prepared] = {}
        self._deletes: dict[Key, None] = {}
        self._updates: dict[Key, Values] = {}
        self._inserts: dict[Key | int, Values] = {}

    def is_current(self, catalog: CatalogSnapshot) -> bool:
        """Whether the definitions of the table and its partitions are unchanged."""
        return all(catalog.table_by_id(one.id) is one for one in self._parts)

    def key_text(self, change: RowChange) -> str:
        """Format the key of a changed row for an error message."""
        row, positions = change.old or change.new or [], self._keys or self._written
        values = ("null" if row[position] is None else str(row[position])[:100] for position in positions)
        return f"({', '.join(self._columns[position][0] for position in positions)})=({', '.join(values)})"

    def _key(self, row: Values) -> Key:
        return tuple([row[position] for position in self._keys])

    def _stored(self, row: Values | None) -> Values | None:
        """Round and pad a row as its local columns would, so that a search matches what an insert stored."""
        if row is None or not self._coercions:
            return row
        row = row.copy()
        for position, coerce in self._coercions:
            if isinstance(value := row[position], str):
                row[position] = coerce(value)
        return row

    # ---- gathering -------------------------------------------------------------------------------

    def gather(self, change: RowChange) -> bool:
        """Add a change to the batch for `flush`. Returns False if it must be applied with `alone`."""
        kind, old, new = change.kind, self._stored(change.old), self._stored(change.new)
        inserts, updates = self._inserts, self._updates
        if not self._keys:
            if kind == INSERT and new is not None:
                inserts[len(inserts)] = new
            return kind == INSERT
        key = self._key(old or new or [])
        if self._has_full_identity and old is not None and inserts.get(key, old) != old:
            return False  # two source rows have this key, and the insert will report the conflict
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
        """Apply the batched changes."""
        deletes, updates, inserts = self._deletes, self._updates, self._inserts
        self._deletes, self._updates, self._inserts = {}, {}, {}
        if deletes:
            await self._delete(list(deletes))
        rows_by_columns: dict[tuple[int, ...], list[Key]] = defaultdict(list)
        others = tuple([place for place in self._written if place not in self._keys])
        for key, row in updates.items():
            places = tuple([place for place in others if row[place] is not UNCHANGED]) if UNCHANGED in row else others
            rows_by_columns[places].append((*key, *[row[place] for place in places]))
        for places, rows in rows_by_columns.items():
            if places:
                await self._update(places, rows)
        if inserts:
            await self._insert(inserts.values())

    async def alone(self, change: RowChange) -> None:
        """Apply a single change. Call `flush` first."""
        kind, old, new = change.kind, self._stored(change.old), self._stored(change.new)
        if kind == INSERT:
            await self._insert([new or []])
            return
        if (found := await self._search(old, new)) is None:
            self.missed[kind] += 1
            return
        sent = {} if new is None else {place: new[place] for place in self._written if new[place] is not UNCHANGED}
        casts, count = _parameters([*found.columns, *self._columns_at(list(sent))]), len(found.key)
        matches = " AND ".join(self._equalities(casts[:count]) + found.conditions)
        action = f"DELETE FROM {self.name}" if kind == DELETE else f"UPDATE {self.name} SET {_set_list(casts[count:])}"
        if sent or kind == DELETE:
            _, changed = await self._execute(f"{action} WHERE {matches}", [*found.key, *sent.values()])
            self.missed[kind] += not changed

    # ---- statements ------------------------------------------------------------------------------

    def _columns_at(self, positions: Sequence[int]) -> list[Column]:
        return [self._columns[position] for position in positions]

    def _equalities(self, casts: Sequence[tuple[str, str]]) -> list[str]:
        return [f"{name} {self._equals.get(name, '=')} {cast}" for name, cast in casts]

    async def _search(self, old: Values | None, new: Values | None) -> _Search | None:
        """Return a search that matches exactly the changed row, or None if the row does not exist."""
        if self._keys:
            return _Search(self._columns_at(self._keys), list(self._key(old or new or [])), [])
        if old is None:
            raise QueryError(f'publisher did not send the replica identity of table "{self.relation.name}"', "55000")
        found = await self._locate_row(old, self._lookups)
        plain = [lookup for lookup in self._lookups if not lookup.is_computed]
        # If nothing was found, retry without the computed lookups. An index expression uses its column's collation, so
        # its stored value can differ from the one computed from the replicated text.
        return await self._locate_row(old, plain) if found is None and plain != self._lookups else found

    async def _index_search(self, old: Values, indexes: Sequence[Lookup]) -> _Search:
        """Return the conditions on a row that these indexes can use. The planner chooses among the indexes."""
        values: dict[str, Any] = {}
        conditions = []
        for lookup in indexes:
            if (terms := await self._terms(old, lookup)) is not None:
                values.update(zip([term.text for term in lookup.terms], terms, strict=True))
                conditions += [lookup.predicate] if lookup.predicate else []
                if lookup.is_unique and None not in terms:
                    break
        conditions += [f"{text} IS NULL" for text, value in values.items() if value is None]
        given = [text for text, value in values.items() if value is not None]
        return _Search([(text, self._types[text]) for text in given], [values[text] for text in given], conditions)

    async def _terms(self, old: Values, lookup: Lookup) -> Sequence[Any] | None:
        """Return a row's index terms as text, or None if the index's predicate excludes the row."""
        if not lookup.is_computed:
            return [old[term.place] for term in lookup.terms if term.place is not None]
        row = ", ".join(f"{cast} AS {name}" for name, cast in _parameters(self._columns))
        terms = ", ".join(f"{term.text}::text" for term in lookup.terms)
        text = f"SELECT {terms} FROM (SELECT {row}) t WHERE {lookup.predicate or 'true'}"
        rows, _ = await self._execute(text, old)
        return rows[0] if rows else None

    async def _locate_row(self, old: Values, indexes: Sequence[Lookup]) -> _Search | None:
        """Find a row by all its values, and return a search that identifies it by tableoid and ctid."""
        columns, key, conditions = await self._index_search(old, indexes)
        casts = _parameters([*columns, *self._columns_at(self._written)])
        matches = self._equalities(casts[: len(key)]) + conditions
        # Compare as text, because some types have no equality operator.
        matches += [f"t.{name}::text IS NOT DISTINCT FROM {cast}::text" for name, cast in casts[len(key) :]]
        text = f"SELECT tableoid::text, ctid::text FROM {self.name} t WHERE {' AND '.join(matches) or 'true'} LIMIT 1"
        rows, _ = await self._execute(text, [*key, *[old[position] for position in self._written]])
        return _Search([*columns, *_ROW_ID_COLUMNS], [*key, *rows[0]], conditions) if rows else None

    def _join_clauses(self, count: int) -> str:
        """Return the clauses that join the table to the parameter arrays, the first of which hold the keys."""
        matches = " AND ".join(f"t.{one}" for one in self._equalities(_casts(self._columns_at(self._keys))))
        return f"{_arrays(count)} WHERE {matches}"

    async def _delete(self, keys: list[Key]) -> None:
        count = await self._run(f"DELETE FROM {self.name} t USING {self._join_clauses(len(self._keys))}", keys)
        self.missed[DELETE] += max(len(keys) - count, 0)

    async def _update(self, places: Sequence[int], rows: list[Key]) -> None:
        """Update the columns at the positions `places`. Each row consists of its key followed by the new values."""
        casts = _casts(self._columns_at([*self._keys, *places]))
        text = f"UPDATE {self.name} t SET {_set_list(casts[len(self._keys) :])} FROM {self._join_clauses(len(casts))}"
        self.missed[UPDATE] += max(len(rows) - await self._run(text, rows), 0)

    async def _insert(self, rows: Collection[Values]) -> None:
        # An update that moves a row into a row filter arrives as an insert, without its unchanged TOASTed values.
        # PostgreSQL's subscriber also stores NULL for them.
        if unsent := sum(UNCHANGED in row for row in rows):
            self.unsent += unsent
            rows = [[None if value is UNCHANGED else value for value in row] for row in rows]
        casts = _casts(self._columns_at(self._written))
        names, values = ", ".join(name for name, _ in casts), ", ".join(cast for _, cast in casts)
        into = self.name.removeprefix("ONLY ") + (f" ({names})" if casts else "")
        text = (
            f"INSERT INTO {into} OVERRIDING SYSTEM VALUE SELECT {values} FROM {_arrays(len(casts))}{self._on_conflict}"
        )
        writes_all_columns = len(casts) == len(self._columns)
        await self._run(text, rows if writes_all_columns else [[row[place] for place in self._written] for row in rows])

    async def _run(self, text: str, rows: Collection[Sequence[Any]]) -> int:
        """Run a statement with one array parameter per column, and return the number of rows affected."""
        arrays = [Array(one) for one in zip(*rows, strict=True)] or [Array((None,) * len(rows))]
        return (await self._execute(text, arrays))[1]

    async def _execute(self, text: str, parameters: Sequence[Any]) -> tuple[list[tuple[Any, ...]], int]:
        """Run a statement, and return its rows and the row count from its command tag."""
        session, prepared = self._session, self._prepared.get(text)
        if prepared is None or not session.is_fresh(prepared):
            [statement] = parse(text)
            for item in statement.node.get("UpdateStmt", {}).get("targetList", []):
                item["ResTarget"]["overriding"] = True
            marked(statement.node, INTERNAL)
            if len(self._prepared) >= STATEMENTS_MAX:
                self._prepared.clear()
            prepared = self._prepared[text] = session.prepare_parsed(statement)
        if self._deferrable:
            session.context().deferral.set_named(self._deferrable, deferred=True)
        found, tag = await session.fetch_all(await session.run(prepared, parameters))
        return found, int(tag.rpartition(" ")[2])


async def truncate(session: Session, targets: Sequence[Target], *, restart: bool) -> None:
    """Truncate tables. If all partitions of a table are included, so is the table, as its foreign keys require."""
    catalog, emptied = session.catalog, {target.table.id for target in targets}
    names = [target.name for target in targets]
    for table in catalog.tables():
        leaves = {one.id for one in with_partitions(catalog, table) if one.partitioning is None}
        if table.partitioning is not None and leaves and leaves <= emptied:
            names.append(quote_qualified(*catalog.qualified_name(table)))
    await session.execute(f"TRUNCATE {', '.join(names)}{' RESTART IDENTITY' * restart}")


def _typmod_coercion(session: Session, type_oid: int, typmod: int) -> Callable[[str], str] | None:
    """Return a function that coerces text as an assignment with this typmod would, or None if none is needed.

    An explicit cast would not do, because it truncates a value that is too long.
    """
    if (coerce := coercion(type_oid, typmod, False)) is None:
        return None
    read, write = input_function(type_oid, session.settings, typmod), output_function(type_oid, session.settings)
    return lambda text: write(coerce(read(text)))


def _equality(reader: Reader, type_oid: int) -> str:
    """Return a type's schema-qualified equality operator. An extension's is not on the worker's search path."""
    schema = "pg_catalog" if element_of(type_oid) else reader.schema_of(type_oid, 0)
    return f"OPERATOR({quote_identifier(schema)}.=)"


def _casts(columns: Sequence[Column]) -> list[tuple[str, str]]:
    """Return the name of each column, and its value in the row `u` of `_arrays`."""
    return [(name, f"u.c{position}::{type_name}") for position, (name, type_name) in enumerate(columns)]


def _parameters(columns: Sequence[Column]) -> list[tuple[str, str]]:
    """Return each column's name and its value as a scalar parameter, so that the planner expects a single row."""
    return [(name, f"${position + 1}::text::{type_name}") for position, (name, type_name) in enumerate(columns)]


def _set_list(casts: Sequence[tuple[str, str]]) -> str:
    return ", ".join(f"{name} = {cast}" for name, cast in casts)


def _arrays(count: int) -> str:
    """Return a FROM item `u` that unnests the parameters. Rows without columns are passed as one array of NULLs."""
    count = count or 1
    arrays = ", ".join(f"${position + 1}::text[]" for position in range(count))
    return f"unnest({arrays}) u ({', '.join(f'c{position}' for position in range(count))})"
