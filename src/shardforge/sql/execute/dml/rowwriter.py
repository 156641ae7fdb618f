"""Encodes a table's rows and index entries as keys and values, and decodes them.

INSERT, UPDATE, DELETE, COPY and index builds all use `RowWriter`. A stored row is a tuple of the columns in the table's
newest layout, in layout order. Index expressions and predicates are bound to column ids, which are either those in
`row` (attnum -> id) or the attnums themselves.

Invariant: a row's `entries` are the same whenever they are computed, so an entry can always be found for deletion.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import WIDE_ROW, yield_point
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.walk import references
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, identifying_index
from shardforge.sql.catalog.keyspace import ctid_column
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.plan.table_forms import codec_of, space_of
from shardforge.sql.stored.staleness import as_recorded
from shardforge.sql.types.collation.values import keys_in
from shardforge.sql.types.tid import DatedTid, Tid, tid_of
from shardforge.storage.rows.rowcodec import RowCodec, picker

_PLAIN: Final = frozenset({str, int, bytes})
"""The Python types whose equal values are indistinguishable."""


class Entry(NamedTuple):
    """An index entry of a row. If `unique` is set, no other row may have the same key."""

    key: bytes
    unique: bool


class RowWrites:
    """The writes for some rows and their index entries, and the keys among them that must be locked."""

    def __init__(self, rows: list[bytes]) -> None:
        """`rows` is the initial list of keys to lock (`unique`): the row keys, or nothing if those need no lock."""
        self.unique = rows
        self._row_count = len(rows)
        self.places = list(range(len(rows)))
        """The position of the row that each unique key belongs to."""
        self.writes: list[tuple[bytes, bytes | None]] = []

    def add(self, entry: Entry, value: bytes | None, place: int = 0) -> None:
        """Add a write or deletion of an entry of the row at position `place`."""
        self.writes.append((entry.key, value))
        if entry.unique:
            self.unique.append(entry.key)
            self.places.append(place)

    def sort_by_rows(self, *, row_keys_last: bool) -> None:
        """Put the unique keys in the order in which PostgreSQL would wait for them."""
        places, unique = self.places, self.unique
        if row_keys_last:
            count = self._row_count
            places, unique = places[count:] + places[:count], unique[count:] + unique[:count]
        self.places, self.unique = sorted(places), unique
        if self.places != places:
            self.unique = [unique[at] for at in sorted(range(len(places)), key=places.__getitem__)]


def row_codec(table: Table) -> RowCodec:
    """The codec of the table's rows."""
    return codec_of(table)


def stored_positions(table: Table) -> dict[int, int]:
    """Map each attnum to its offset in a stored row."""
    return {attnum: offset for offset, (attnum, _) in enumerate(table.layouts[-1])}


def ctid_function(table: Table) -> Callable[[bytes, bytes, int | None], Tid]:
    """Return a function from (row key, stored value, version timestamp if needed for ordering) to the ctid."""
    column = ctid_column(table)
    number_of = None if column is None else row_codec(table).decoder([stored_positions(table)[column]])
    return lambda key, value, timestamp: _ctid(key, None if number_of is None else number_of(value)[0], timestamp)


def _ctid(key: bytes, number: int | None, timestamp: int | None) -> Tid:
    return tid_of(key, number) if timestamp is None else DatedTid(key, number, timestamp)


def identity_function(table: Table) -> Callable[[bytes], bytes]:
    """Return a function from a stored row to the key of its entry in the PRIMARY KEY that the row key extends."""
    index, position = identifying_index(table.indexes), stored_positions(table)
    decode, encode = row_codec(table).decode, space_of(table, index).unique_key
    pick = picker([position[part.column_id] for part in index.columns])
    return lambda stored: encode(pick(decode(stored)), ())


class IndexWriter:
    """Computes the entries of one index."""

    def __init__(
        self,
        table: Table,
        index: Index,
        position: Mapping[int, int],
        layout: Mapping[ColumnId, int],
        expressions: Sequence[Expression | None],
        predicate: Expression | None,
    ) -> None:
        predicate = as_recorded(predicate, index.semantics)
        expressions = [as_recorded(expression, index.semantics) for expression in expressions]
        self.index = index
        self.space = space_of(table, index)
        self.is_computed = predicate is not None or any(e is not None for e in expressions)
        """Whether the index has expressions or a predicate, whose evaluation can fail."""
        self.is_referable = index.admits_once and not self.is_computed
        """Whether a KEY SHARE lock protects a row's entry. As in PostgreSQL, this includes deferrable keys."""
        self.columns = _inputs(index, position, layout, [predicate, *expressions])
        """The columns that determine a row's entries, in addition to those of the row key."""
        self._offsets = [position[attnum] for attnum in sorted(self.columns)]
        types = {column.id: column.type_oid for column in table.columns}
        self.types = [types.get(part.column_id, part.type_oid) for part in index.columns]
        """The types of the indexed values."""
        self._raw_values = self._reader(position, layout, expressions)
        keys = [part.recorded_sort_keys for part in index.columns]
        self._values = _keyed(self._raw_values, keys, self.types) if any(keys) else self._raw_values
        self.shard = picker([position[attnum] for attnum in self.space.shard_key])
        """Extracts a row's shard key values, if the index's keys start with the shard key."""
        self._primary = picker([position[part.column_id] for part in table.indexes[0].columns])
        self._predicate = None if predicate is None else compile_expression(predicate, layout)
        if not index.is_computable:
            self._predicate = _failing_predicate(index)
        self._is_guarded = index.guarded
        self._delete_only = index.state == "delete_only"
        self._is_stale = index.state == "stale"
        self.shares_keys = index.unique and index.state in ("write_only", "stale")
        """Whether this unique index is being built or rebuilt, so a row can lack its entry while a duplicate row has
        one.
        """
        self.inverted: bool = self.space.inverted
        """Whether a row has one entry per term of its values, instead of a single entry."""
        self._repeated: int = self.space.repeated
        self._terms = [one.keys for one in self.space.classes] if self.inverted else []
        self._term_keys = [self.space.term_keys(number) for number in range(len(self._terms))]

    def _reader(
        self,
        position: Mapping[int, int],
        layout: Mapping[ColumnId, int],
        expressions: Sequence[Expression | None],
    ) -> Function:
        parts = self.index.columns
        if not any(e is not None for e in expressions):
            pick = picker([position[part.column_id] for part in parts])
            return lambda row, ctx: pick(row)
        functions: list[Function] = []
        for part, expression in zip(parts, expressions, strict=True):
            if expression is None:
                functions.append(_column_getter(position[part.column_id]))
            else:
                functions.append(compile_expression(expression, layout))
        return lambda row, ctx: [function(row, ctx) for function in functions]

    def entry(self, row: Row, ctx: Any) -> Entry | None:
        """Return the row's entry in a non-inverted index, or None if the index predicate excludes the row."""
        if self._predicate is not None and not self._predicate(row, ctx):
            return None
        values = self._values(row, ctx)
        if self.index.unique and (None not in values or self.space.nulls_are_equal):
            return Entry(self.space.unique_key(values, self.shard(row)), unique=True)
        key = self.space.plural_key([*values, *self._primary(row)], self.shard(row))
        return Entry(key, unique=False)

    def entries(self, row: Row, ctx: Any) -> Sequence[Entry]:
        """Return the entries that are written with the row."""
        entries = () if self._delete_only else self.old_entries(row, ctx)
        if entries and self._is_stale:
            raise _being_rebuilt(self.index)
        return entries

    def old_entries(self, row: Row, ctx: Any) -> Sequence[Entry]:
        """Return the entries that a stored row can have, which are deleted with it."""
        if self.inverted:
            keys = self._keys_of_terms(row, ctx)
            if self._is_guarded:  # the first entry represents the row, so it must not depend on the order of the terms
                keys.sort()
            return [Entry(key, unique=False) for key in keys]
        entry = self.entry(row, ctx)
        return () if entry is None else (entry,)

    def _keys_of_terms(self, row: Row, ctx: Any) -> list[bytes]:
        """Return the keys of the row's entries in an inverted index."""
        keys: list[bytes] = []
        if self._predicate is not None and not self._predicate(row, ctx):
            return keys
        yield_point()  # a row may have thousands of terms
        values = self._values(row, ctx)
        suffix: bytes = self.space.primary_suffix(self._primary(row))
        for number in range(self._repeated - 1, -1, -1):
            suffix = self.space.digest(number, values[number]) + suffix
        for number, value in enumerate(values):
            if value is not None:
                keys += self._term_keys[number].keys(dict.fromkeys(self._terms[number](value)), suffix)
        return keys

    def changed_entries(self, old: Row, new: Row, ctx: Any) -> tuple[Sequence[Entry], Sequence[Entry]]:
        """Return the entries to remove and those to add when a row is updated without changing its key."""
        if self._has_same_inputs(old, new):
            return (), ()
        if not self.inverted or self._delete_only or self._is_guarded:
            before, after = self.old_entries(old, ctx), self.entries(new, ctx)
            return ((), ()) if before == after else (before, after)
        old_keys, new_keys = self._keys_of_terms(old, ctx), self._keys_of_terms(new, ctx)
        return _entries_without(old_keys, new_keys), _entries_without(new_keys, old_keys)

    def _has_same_inputs(self, old: Row, new: Row) -> bool:
        """Whether two rows certainly have identical values in `columns`.

        Equality suffices only for strings and integers. An expression can distinguish 1.0 from 1.00, and 0.0 from -0.0.
        """
        for offset in self._offsets:
            before, after = old[offset], new[offset]
            if before is not after and not (type(before) in _PLAIN and type(after) is type(before) and before == after):
                return False
        return True

    def add_entries(self, rows: Sequence[Row], keys: Sequence[bytes], ctx: Any, new: RowWrites) -> None:
        """Add the entries of new rows, whose row keys are `keys`."""
        if not self._delete_only:
            for offset, row in enumerate(rows):
                self._add(row, offset, keys[offset], ctx, new)

    def leaving(self, entry: Entry) -> Entry:
        """Return an entry for deletion.

        For a deferrable key or an exclusion constraint, the entry is marked as unique. It is then locked, so that new
        rows wait for the deletion.
        """
        return Entry(entry.key, unique=True) if self._is_guarded else entry

    def add_removals(self, rows: Sequence[Row], ctx: Any, removals: RowWrites) -> None:
        """Add the deletions of the entries that stored rows may have."""
        for offset, row in enumerate(rows):
            self._add(row, offset, None, ctx, removals)

    def _add(self, row: Row, offset: int, value: bytes | None, ctx: Any, into: RowWrites) -> None:
        """Add a write of `value` under each of the row's entries."""
        writes = into.writes
        if self.inverted:
            if self._is_guarded:
                for term in self.old_entries(row, ctx) if value is None else self.entries(row, ctx):
                    into.add(self.leaving(term) if value is None else term, value, offset)
            else:
                for key in self._keys_of_terms(row, ctx):
                    writes.append((key, value))
            return
        entry = self.entry(row, ctx)
        if entry is not None:
            if value is not None and self._is_stale:
                raise _being_rebuilt(self.index)
            into.add(entry if value is not None else self.leaving(entry), value, offset)

    def values(self, row: Row, ctx: Any) -> Sequence[Any]:
        """The indexed values of a row, for messages."""
        return self._raw_values(row, ctx)  # type: ignore[no-any-return]


def _inputs(
    index: Index, position: Mapping[int, int], layout: Mapping[ColumnId, int], expressions: list[Expression | None]
) -> frozenset[int]:
    """Return the index's plain columns, and the columns that its expressions and predicate read."""
    if not index.is_computable:
        return frozenset(position)
    read = {layout[column] for column in references(expressions)}
    plain = [part.column_id for part in index.columns if part.column_id]
    return frozenset(plain + [attnum for attnum, offset in position.items() if offset in read])


def _entries_without(keys: list[bytes], others: list[bytes]) -> list[Entry]:
    left_out = set(others)
    return [Entry(key, unique=False) for key in keys if key not in left_out]


def _keyed(values: Function, sort_keys: Sequence[str], types: Sequence[int]) -> Function:
    keyed = keys_in(sort_keys, types)
    return lambda row, ctx: keyed(values(row, ctx))


def _failing_predicate(index: Index) -> Function:
    """Return a predicate that always raises an error, because a computed entry might differ from the stored one."""
    return lambda row, ctx: _refuse(index)


def _refuse(index: Index) -> Any:
    raise QueryError(
        f'the expressions of index "{index.name}" were computed with a different ICU library than this node uses',
        "0A000",
        hint="REINDEX the table.",
    )


def _being_rebuilt(index: Index) -> QueryError:
    return QueryError(
        f'index "{index.name}" cannot enforce its constraint until it is rebuilt',
        "55000",
        detail="The results of a function that it calls have changed.",
        hint="Run REINDEX, or retry after the background rebuild, which temporary tables do not get."
        " `shardforge cluster status` shows whether that fails.",
    )


def _column_getter(offset: int) -> Function:
    return lambda row, ctx: row[offset]


class RowWriter:
    """Encodes the keys, index entries and values of one table's rows."""

    def __init__(
        self,
        table: Table,
        index_expressions: Mapping[int, Sequence[Expression | None]] | None = None,
        index_predicates: Mapping[int, Expression] | None = None,
        row: Mapping[int, ColumnId] | None = None,
    ) -> None:
        self.table = table
        self.attnums = tuple(attnum for attnum, _ in table.layouts[-1])
        self.position = stored_positions(table)
        ids = {attnum: ColumnId(attnum) for attnum in self.attnums} if row is None else row
        self.layout = {ids[attnum]: offset for attnum, offset in self.position.items() if attnum in ids}
        codec = row_codec(table)
        self.codec = codec
        self.encode = codec.encode
        self.decode = codec.decode
        primary = table.indexes[0]
        self.primary = space_of(table, primary)
        self.key_columns = tuple(part.column_id for part in primary.columns)
        self.is_extended: bool = primary.extended
        """Whether the row key extends the PRIMARY KEY. A new row key is then locked after the row's new entries."""
        self.row_key = self._row_key()
        """Computes the key of a stored row."""
        self.indexes = tuple(
            IndexWriter(
                table,
                index,
                self.position,
                self.layout,
                (index_expressions or {}).get(index.id) or (None,) * len(index.columns),
                (index_predicates or {}).get(index.id),
            )
            for index in table.indexes[1:]
        )

    def _row_key(self) -> Callable[[Sequence[Any]], bytes]:
        space = self.primary
        pick = picker([self.position[attnum] for attnum in self.key_columns])
        encode = space.unique_key
        if not space.shard_key:
            return lambda row: encode(pick(row), ())
        shard = picker([self.position[attnum] for attnum in space.shard_key])
        return lambda row: encode(pick(row), shard(row))

    def new_writes(self, rows: Sequence[Row], keys: list[bytes], ctx: Any, *, numbered: bool) -> RowWrites:
        """Return all writes for new rows.

        `numbered` means that their keys are generated row numbers, and need no lock.
        """
        new = RowWrites([] if numbered else keys.copy())
        for index in self.indexes:
            index.add_entries(rows, keys, ctx, new)
        for offset, row in enumerate(rows):
            if offset and len(row) > WIDE_ROW:
                yield_point()
            new.writes.append((keys[offset], self.encode(row)))
        return new

    def entries(self, row: Row, ctx: Any) -> list[Entry]:
        """Return the row's entries in all secondary indexes."""
        return [entry for index in self.indexes for entry in index.entries(row, ctx)]
