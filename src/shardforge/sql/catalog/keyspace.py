"""Maps index entries to keys, and conditions to key spans (`IndexSpace`). PURE. The key depends on the sharding:

    hash       h <bucket> <table> <index> <index columns> [<primary key>]     the bucket is a hash of the index columns
    colocated  g <hash> <shard key> <table> <index> <the other columns> ...    when the index holds the shard key
    range      r <table> <index> <index columns> [<primary key>]

The primary index stores the rows. A secondary entry stores the row's key, and its own key ends with the primary key if
the index is not unique or the entry contains a distinct NULL. A shard key can be NULL, which is a value like any other.
A column with a collation `order` is stored as a sort key, except in the shard key; callers always pass the strings. A
class with `own_keys` encodes its column itself. The bucket depends on the first such key's group and earlier columns.

Colocated keys sort by shard key first, so a table's keys are interleaved with those of other tables. `owner` recognizes
the table's keys, and `onward` lets a scan skip from one shard key to the next (`Reader.scan_index`).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property, lru_cache, partial
from hashlib import blake2b
from operator import itemgetter
from typing import Any, Final, NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from shardforge.encoding import keys
from shardforge.encoding.colocated_keys import ColocatedKeys
from shardforge.encoding.keys import KeyColumn, bucket_prefixes, hash_prefix, prefix_end, range_prefix
from shardforge.encoding.storedtypes import DOTTED_CITEXT, form_of, kind_of
from shardforge.encoding.term_keys import TermKeys
from shardforge.errors import unsupported
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Column, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn, identifying_index, key_oid
from shardforge.sql.catalog.operator_classes import index_layout, is_inverted
from shardforge.sql.opclasses.base import OperatorClass
from shardforge.sql.opclasses.queries import Region, Stretch, Term, united
from shardforge.sql.types.collation.values import key_type, keys_in, value_key
from shardforge.storage.rows.key_columns import SORT_KEY, forms_of
from shardforge.storage.rows.valuecodec import variable

type Values = Sequence[Any]

_VALUES_START: Final = b"\x02"
_VALUES_END: Final = b"\x03"
_DIGEST_BYTES: Final = 12
_pack_index_id = struct.Struct(">II").pack


class Limit(NamedTuple):
    """One bound of a range condition on a column."""

    value: Any
    inclusive: bool
    more: tuple[Any, ...] = ()
    """Bounds on the following columns, which have the same sort direction. None of them is NULL."""


class Beginning(NamedTuple):
    """A bound that matches all strings whose sort keys start with this prefix. The prefix has no zero byte."""

    key: bytes


def column_of(table: Table, attnum: int) -> Column:
    """The table's column with that id."""
    for column in table.columns:
        if column.id == attnum:
            return column
    raise AssertionError("an index or constraint names a column of its table")


def storage_number(table: Table) -> int:
    """The table's number in keys."""
    return table.storage_id or table.id


def ctid_column(table: Table) -> int | None:
    """The column that ctids are derived from: the hidden row number, or a primary key that is one integer column."""
    parts = identifying_index(table.indexes).columns
    last = column_of(table, parts[-1].column_id)
    return last.id if last.id == ROWID_COLUMN or (len(parts) == 1 and last.type_oid in (20, 21, 23)) else None


_BYTEA: Final = 17
_TERM_PARTS: Final = (IndexColumn(0, type_oid=21), IndexColumn(0, type_oid=_BYTEA))
"""The key columns of an inverted index: the number of the indexed column, and the term."""


def _key_type(table: Table, part: IndexColumn, operator_class: OperatorClass) -> int:
    """The type of the value that keys store for a column, which may be a sort key or the class's own key."""
    if operator_class.own_keys:
        return _BYTEA
    return key_type(encoded_type(table, part)) if part.order or part.sort_keys else encoded_type(table, part)


def encoded_type(table: Table, part: IndexColumn) -> int:
    """The type used to encode a column's values in keys."""
    oid = part.type_oid if part.column_id == 0 else column_of(table, part.column_id).type_oid
    return key_oid(oid, part.key_revision)


def shard_key_types(table: Table, shard_key: Sequence[int]) -> list[int]:
    """The encoded types of the shard key. Every index encodes it with the revision of the primary index."""
    revision = max(part.key_revision for part in table.indexes[0].columns)
    return [key_oid(column_of(table, attnum).type_oid, revision) for attnum in shard_key]


def has_older_row_keys(table: Table) -> bool:
    """Whether a later release's key encoding differs for the primary key or the shard key (see `indexes`)."""
    return has_older_entries(table, table.indexes[0])


def has_older_entries(table: Table, index: Index) -> bool:
    """Whether a later revision changes the encoding of an index's columns, or of a shard key that prefixes them."""
    if (shard_key := table.sharding.shard_key) and DOTTED_CITEXT in shard_key_types(table, shard_key):
        return index.primary or index.has_older_keys or set(shard_key) <= {part.column_id for part in index.columns}
    return index.has_older_keys


def key_columns(table: Table, index: Index) -> list[KeyColumn]:
    """(type, descending, nulls first) of each index column."""
    layout = index_layout(index)
    if layout.inverted:
        return [(part.type_oid, False, False) for part in _TERM_PARTS]
    pairs = zip(index.columns, layout.classes, strict=True)
    return [(_key_type(table, part, own), part.descending, part.nulls_first) for part, own in pairs]


def equality_positions(index: Index) -> list[int]:
    """The positions of the columns that an exclusion constraint compares with `=`."""
    rows = map(pgdata.operator_by_oid, index.exclusion)
    return [position for position, row in enumerate(rows) if row is not None and row.oprname == "="]


def guard_of(index: Index) -> Index:
    """A pseudo-index whose keys writers lock to check a deferrable key or an exclusion (`deferrable_keys`)."""
    columns = index.columns
    if index.exclusion:
        columns = tuple(replace(columns[position], repeated=False) for position in equality_positions(index))
    scattered = index.scattered or is_inverted(index)  # a guard has a shard key only if the entries have one
    return replace(index, number=index.constraint_oid, columns=columns, method="btree", scattered=scattered)


def is_misplaced(table: Table, index: Index) -> bool:
    """Whether conflicting rows may differ in their shard keys, because of a collation or an exclusion operator."""
    shard_key = set(table.sharding.shard_key)
    if index.scattered or not shard_key <= {part.column_id for part in index.columns}:
        return False
    if index.exclusion and not shard_key <= {index.columns[place].column_id for place in equality_positions(index)}:
        return True
    return any(part.sort_keys and part.column_id in shard_key for part in index.columns)


def _picker(positions: Sequence[int]) -> Callable[[Values], Values]:
    if len(positions) > 1:
        return itemgetter(*positions)
    return itemgetter(slice(positions[0], positions[0] + 1) if positions else slice(0))


def _with_key_at(place: int, key: Callable[[Any], bytes], keyed: Callable[[Values], Values], values: Values) -> Values:
    found = list(keyed(values))
    if place < len(found) and found[place] is not None:
        found[place] = key(found[place])
    return found


class _Fixed(NamedTuple):
    """The key columns that equality conditions fix to one value within a span, and their encoder."""

    pick: Callable[[Values], Values]
    encode: keys.KeyEncoder
    following: int | None
    """The position of the next column, if there is one."""


class IndexSpace:
    """Builds the keys and spans of one index."""

    def __init__(self, table: Table, index: Index) -> None:
        self.table = table
        self.index = index
        self.columns = key_columns(table, index)
        layout = index_layout(index)
        self.classes, self.inverted, self.repeated = layout
        self._number = storage_number(table)
        self._primary = key_columns(table, table.indexes[0])
        self._all = self.columns + self._primary
        """The columns of an entry that ends with the primary key."""
        parts = (*(_TERM_PARTS if self.inverted else index.columns), *table.indexes[0].columns)
        self._keyed: Callable[[Values], Values] | None = None
        """Replaces the strings among leading values of `_all` by sort keys. None if no column needs converting."""
        if any(part.order for part in parts):
            self._keyed = keys_in(
                [part.recorded_order for part in parts], [encoded_type(table, part) for part in parts]
            )
        self._grouped: OperatorClass | None = None
        """The class of the first column that has own keys."""
        self.placing = len(self.columns)
        """The number of leading columns that determine the bucket."""
        for position, operator_class in enumerate(() if self.inverted else self.classes):
            if operator_class.own_keys:
                self._keyed = partial(_with_key_at, position, operator_class.key, self._keyed or tuple)
                if self._grouped is None:
                    self._grouped, self.placing = operator_class, position + 1
        ids = [] if self.inverted or index.scattered else [part.column_id for part in index.columns]
        shard_key = table.sharding.shard_key if table.sharding.kind == "colocated" else ()
        self.shard_key: tuple[int, ...] = shard_key if index.primary or set(shard_key) <= set(ids) else ()
        """The shard key's columns, if they prefix the keys."""
        self._shard_oids = shard_key_types(table, self.shard_key)
        self._non_shard_positions = [position for position, attnum in enumerate(ids) if attnum not in self.shard_key]
        self._fixed: dict[tuple[int, bool], _Fixed] = {}
        self._prefix_encoders: dict[int, keys.KeyEncoder | None] = {}
        self._decodable_attnums: frozenset[int] | None = None
        self.nulls_are_equal = index.primary or index.nulls_not_distinct
        """Whether a unique entry with a NULL still has a `unique_key`. A row's key can contain a NULL shard key."""
        self.kind = "range" if table.sharding.kind == "range" else "colocated" if self.shard_key else "hash"

    # ---- entries ---------------------------------------------------------------------------------

    @cached_property
    def unique_key(self) -> Callable[[Values, Values], bytes]:
        """(index values, shard key values) -> the key of an entry of a unique index without distinct NULLs."""
        return self._entry_encoder(with_primary=False)

    @cached_property
    def plural_key(self) -> Callable[[Values, Values], bytes]:
        """(index values followed by the primary key values, shard key values) -> the key of any other entry."""
        return self._entry_encoder(with_primary=True)

    def term_keys(self, number: int) -> TermKeys:
        """The entry encoder for column `number` of an inverted index. It is used with `primary_suffix`."""
        return TermKeys(self._prefixes((), None), number)

    def digest(self, column: int, value: Any) -> bytes:
        """The bytes that represent a `repeated` column between the term and the primary key. A value may be None."""
        operator_class, oid = self.classes[column], self.index.columns[column].type_oid
        if value is None:
            parts = []
        elif operator_class.is_lossless or form_of(oid) is None:
            parts = sorted(set(operator_class.keys(value)))
        else:  # an extension's exclusion operator may distinguish values that have the same keys
            parts = [variable(oid).encode(value)]
        return blake2b(b"".join(map(keys.bytea_payload, parts)), digest_size=_DIGEST_BYTES).digest()

    @cached_property
    def primary_suffix(self) -> keys.KeyEncoder:
        """(primary key values) -> the suffix of a `plural_key`."""
        encode, keyed, index_width = keys.key_encoder(self._primary), self._keyed, len(self.columns)
        if keyed is None:
            return encode
        return lambda values: encode(keyed([*[None] * index_width, *values])[index_width:])

    def _entry_encoder(self, *, with_primary: bool) -> Callable[[Values, Values], bytes]:
        encode, keyed = self._encoder_of_keyed(with_primary=with_primary), self._keyed
        own = self.index.columns
        if keyed is None or not (with_primary or self._grouped or any(part.order for part in own)):
            return encode
        if len(own) == 1 and own[0].order and not with_primary:  # lookup by one string is the common case
            key = value_key(own[0].recorded_order, encoded_type(self.table, own[0]))
            return lambda values, shard: encode((None if values[0] is None else key(values[0]),), shard)
        return lambda values, shard: encode(keyed(values), shard)

    def _encoder_of_keyed(self, *, with_primary: bool) -> Callable[[Values, Values], bytes]:
        suffix = self._primary if with_primary else []
        if self.kind == "colocated":
            positions = [*self._non_shard_positions, *range(len(self.columns), len(self.columns) + len(suffix))]
            all_columns = [*self.columns, *suffix]
            encode = keys.key_encoder([all_columns[position] for position in positions])
            return ColocatedKeys(self._shard_oids, self._number, self.index.number, positions, encode).key
        columns = [*self.columns, *suffix]
        if self.kind == "range":
            direct = keys.key_encoder(columns, range_prefix(self._number, self.index.number))
        elif self._grouped is not None:
            encode_all = keys.key_encoder(columns)
            return lambda values, shard: self._prefixes(values, shard)[0] + encode_all(values)
        else:
            direct = keys.hashed_key_encoder(columns, self._number, self.index.number, len(self.columns))
        return lambda values, shard: direct(values)

    # ---- spans -----------------------------------------------------------------------------------

    def ordering_parts(self) -> tuple[IndexColumn, ...]:
        """The columns that can bound a span: the index's own, then the primary key's if every entry ends with them."""
        index = self.index
        if index.unique or index.primary or index.method != "btree":
            return index.columns
        return index.columns + self.table.indexes[0].columns

    def spans(
        self,
        equal: Values = (),
        low: Limit | None = None,
        high: Limit | None = None,
        shard: Values | None = None,
        *,
        not_null: bool = False,
        finds_null: bool = False,
    ) -> list[Bounds]:
        """The spans of entries whose leading columns equal `equal` and whose next column is within the limits.

        The columns are those of `ordering_parts`. `shard` holds the shard key's values, if known. `not_null` excludes
        NULLs in the next column. A NULL in `equal` or `shard` matches nothing unless `finds_null` is set. A hash index
        yields one span per bucket unless `equal` covers all its columns. Each span is in index order.
        """
        if not finds_null and (None in equal or (shard is not None and None in shard)):
            return []
        if low is None and high is None and not not_null:  # hot path for joins, IN lists and foreign keys
            count = len(equal)
            encode = self._prefix_encoders[count] if count in self._prefix_encoders else self._prefix_encoder(count)
            if encode is not None:
                start = encode(equal if self._keyed is None else self._keyed(equal))
                return [(start, prefix_end(start))]
        return self._spans(equal, low, high, shard, not_null=not_null)

    def spans_in(self, equal: Values, stretches: Sequence[Stretch], shard: Values | None) -> list[Bounds]:
        """The spans of entries whose leading columns equal `equal` and whose next has a key in `stretches`."""
        if self._keyed is not None:
            equal = self._keyed(equal)
        head = self._suffix(equal, None, None, not_null=False)[0] + _VALUES_START
        oid, descending, _ = self.columns[len(equal)]
        spans: list[Bounds] = []
        for stretch in each(stretches):
            start, end = stretch.behind(head, is_bytea=kind_of(oid) == "bytea", descending=descending)
            bucket_values = equal if stretch.placed_as is None else [*equal, stretch.placed_as]
            spans += [(prefix + start, prefix + end) for prefix in self._prefixes(bucket_values, shard)]
        return spans

    def _prefix_encoder(self, count: int) -> keys.KeyEncoder | None:
        """The encoder of the key prefix for `count` leading columns, or None if they do not determine a prefix."""
        encode, index_width = None, len(self.columns)
        if self.kind == "range" and count <= index_width:
            encode = keys.key_encoder(self.columns[:count], range_prefix(self._number, self.index.number))
        elif self.kind == "hash" and count == index_width and self._grouped is None:
            encode = keys.hashed_key_encoder(self.columns, self._number, self.index.number)
        self._prefix_encoders[count] = encode
        return encode

    def spans_of_key(self, values: Values, shard: Values | None) -> list[Bounds]:
        """The spans of entries with these values in all columns. NULL matches NULL."""
        return self._spans(values, None, None, shard, not_null=False)

    def _spans(
        self, equal: Values, low: Limit | None, high: Limit | None, shard: Values | None, *, not_null: bool
    ) -> list[Bounds]:
        if self._keyed is not None:
            equal = self._keyed(equal)
        start, end = self._suffix(equal, low, high, not_null=not_null)
        if end is not None and start >= end:
            return []
        return [
            (prefix + start, prefix_end(prefix) if end is None else prefix + end)
            for prefix in self._prefixes(equal, shard)
        ]

    def _places(self, equal: Values, *, limited: bool) -> Sequence[int]:
        """The positions of the columns after the key prefix. Primary key columns count only if a limit is on them."""
        index_width = len(self.columns)
        count = len(self._all) if limited and len(equal) >= index_width else index_width
        return range(count) if self.kind != "colocated" else [*self._non_shard_positions, *range(index_width, count)]

    def term_spans(self, query: Term | Region | None) -> list[Bounds]:
        """The spans of the entries of an inverted index that a key query matches. None selects the first column."""
        if query is None:
            return self.spans((0,))
        if isinstance(query, Region):
            limits = [(Limit(one.start, True), Limit(one.end, False)) for one in query.stretches]
            return united([span for low, high in each(limits) for span in self.spans((query.column,), low, high)])
        starts = [start + query.digests for start, _ in self.spans((query.column, query.text))]
        return [(start, prefix_end(start)) for start in starts]

    def _prefixes(self, equal: Values, shard: Values | None) -> Sequence[bytes]:
        number, index = self._number, self.index.number
        if self.kind == "range":
            return [range_prefix(number, index)]
        if self.kind == "colocated":
            if shard is None:
                return [b"g"]
            return [keys.colocated_prefix(shard, self._shard_oids, number, index)]
        if len(equal) < self.placing:
            return bucket_prefixes(number, index)
        bucket_values = list(equal[: self.placing])
        if self._grouped is not None and bucket_values[-1] is not None:
            bucket_values[-1] = self._grouped.group(bucket_values[-1])
        bucket = keys.bucket_of(bucket_values, [oid for oid, _, _ in self.columns[: self.placing]])
        return [hash_prefix(bucket, number, index)]

    def _suffix(
        self, equal: Values, low: Limit | None, high: Limit | None, *, not_null: bool
    ) -> tuple[bytes, bytes | None]:
        """The start and end of a span, relative to the key prefix. An end of None means the end of the prefix."""
        limited = low is not None or high is not None
        pick, encode, following = self._fixed.get((len(equal), limited)) or self._build_fixed(equal, limited=limited)
        base = encode(pick(equal))
        if following is None or not (limited or not_null):
            return base, prefix_end(base) if base else None
        if self._all[following][1]:
            low, high = high, low
        start, end = base + _VALUES_START, base + _VALUES_END
        if low is not None:
            bound = base + self._encoded(following, low)
            start = bound if low.inclusive else prefix_end(bound)
        if high is not None:
            bound = base + self._encoded(following, high)
            end = prefix_end(bound) if high.inclusive else bound
        return start, end

    def _build_fixed(self, equal: Values, *, limited: bool) -> _Fixed:
        positions = self._places(equal, limited=limited)
        fixed = [position for position in positions if position < len(equal)]
        following = positions[len(fixed)] if len(fixed) < len(positions) else None
        result = _Fixed(_picker(fixed), keys.key_encoder([self._all[position] for position in fixed]), following)
        self._fixed[len(equal), limited] = result
        return result

    def _encoded(self, position: int, limit: Limit) -> bytes:
        values: Values = [limit.value, *limit.more]
        encode = keys.key_encoder(self._all[position : position + len(values)])
        if self._keyed is None:
            return encode(values)
        if isinstance(limit.value, Beginning):
            return encode(limit.value)[:-2]  # strip the bytea's terminator
        return encode(self._keyed([*[None] * position, *values])[position:])

    def whole(self) -> list[Bounds]:
        """The spans of the whole index. If colocated, they cover all colocated data, so filter with `owner`."""
        if self.kind == "colocated":
            return [(b"g", b"h")]
        return self.spans()

    def storage(self) -> list[Bounds]:
        """The spans of all the table's indexes that share this one's key layout. It must not be colocated."""
        prefixes = [keys.without_index(prefix) for prefix in self._prefixes((), None)]
        return [(prefix, prefix_end(prefix)) for prefix in prefixes]

    def order_prefix(self) -> int:
        """The number of leading bytes to skip so that keys sort in index order across spans."""
        return 3 if self.kind == "hash" else 0

    # ---- values in keys --------------------------------------------------------------------------

    def told(self) -> list[tuple[int, int]]:
        """The leading columns that can be decoded from a key, as (attnum or -1 for an expression, encoding form)."""
        if self.kind == "colocated" or self.inverted:
            return []
        parts = self.index.columns
        columns = zip(parts, self.columns, strict=True)
        forms = forms_of([(encoded_type(self.table, p), *column[1:]) if p.order else column for p, column in columns])
        return [(p.column_id or -1, SORT_KEY if p.order else form) for p, form in zip(parts, forms, strict=False)]

    def columns_offset(self) -> int:
        """The offset of the decodable columns within a key."""
        return len(hash_prefix(0, 0, 0) if self.kind == "hash" else range_prefix(0, 0))

    def tells(self, attnums: Iterable[int]) -> bool:
        """Whether these columns can be decoded from an entry's key or its row's key. Attnum 0 is the row's key."""
        if self._decodable_attnums is None:
            decodable = (*self.told(), *IndexSpace(self.table, self.table.indexes[0]).told())
            self._decodable_attnums = frozenset((0, *(attnum for attnum, _ in decodable if attnum > 0)))
        return self._decodable_attnums.issuperset(attnums)

    # ---- filtering colocated keys ----------------------------------------------------------------

    def place(self) -> tuple[int, int, Sequence[int]] | None:
        """The arguments of `owner_function` for this index, or None if its `whole` spans contain no other keys."""
        if self.kind != "colocated":
            return None
        return self._number, self.index.number, [column_of(self.table, one).type_oid for one in self.shard_key]

    def infix(self) -> bytes:
        """A byte string that all keys of this index contain, and that few other keys in a `whole` span do."""
        return _pack_index_id(self._number, self.index.number) if self.kind == "colocated" else b""

    def owner(self) -> Callable[[bytes], bool] | None:
        """A predicate that selects this index's keys in a `whole` span, or None if no filtering is needed."""
        identity = self.place()
        return None if identity is None else owner_function(*identity)

    def onward(self) -> Callable[[bytes, bool], bytes | None] | None:
        """The function with which a scan of a `whole` span seeks past other keys, or None if there are none."""
        identity = self.place()
        return None if identity is None else onward_function(*identity)

    def owner_filter(self) -> bytes:
        """The remote filter that selects this index's keys (`remote_filter.terms`). Empty if none is needed."""
        identity = self.place()
        return b"" if identity is None else msgpack.encode(((), (), b"", (), (), b"", (), identity))


def onward_function(number: int, index: int, shard_oids: Sequence[int]) -> Callable[[bytes, bool], bytes | None]:
    """Build a function that returns None for a colocated key of the index, and a seek target for any other key.

    The index has no keys between the given key and the target, which is a later key, or an earlier one if `reverse`.
    The given key may belong to a table with other shard key types. Keys with a common prefix are still parsed
    identically, so those of the index have their table and index numbers at the same offset.
    """
    index_id = _pack_index_id(number, index)
    steps = [shard_key_skipper(oid) for oid in shard_oids]

    def onward(key: bytes, reverse: bool) -> bytes | None:
        at = 3
        for skip in steps:
            at = skip(key, at)
            if not 0 <= at <= len(key):
                return key if reverse else key + b"\x00"
        found = key[at : at + 8]
        if found == index_id:
            return None
        if reverse:
            return key[:at] if found < index_id else prefix_end(key[:at] + index_id)
        return key[:at] + index_id if found < index_id else prefix_end(key[:at])

    return onward


def owner_function(number: int, index: int, shard_oids: Sequence[int]) -> Callable[[bytes], bool]:
    """Build a predicate that tests whether a colocated key has the given table number and index number."""
    index_id = _pack_index_id(number, index)
    steps = [shard_key_skipper(oid) for oid in shard_oids]

    def owns(key: bytes) -> bool:
        at = 3
        for skip in steps:
            at = skip(key, at)
            if at < 0:
                return False
        return key[at : at + 8] == index_id

    return owns


@lru_cache(maxsize=1024)
def shard_key_skipper(oid: int) -> Callable[[bytes, int], int]:
    """Build a function (key, offset of a shard key column) -> offset after it, or -1 if the type does not match."""
    kind = kind_of(oid)
    width = {"bool": 1, "uuid": 16, "interval": 12, "timetz": 12}.get(kind)
    if kind in ("text", "bpchar", "bytea", "citext", "tsvector") or keys.declared_key(oid) is not None:
        return _skip_escaped
    if kind == "xid8":
        return _skip_unsigned
    if kind in ("jsonb", "numeric", ""):  # their keys do not show their length
        raise unsupported("reading a whole table by a shard key that is jsonb, numeric, an array or a range")
    return lambda key, at: at + 1 + (width or 8) if key[at : at + 1] == b"\x02" else at + 1


def _skip_unsigned(key: bytes, at: int) -> int:
    """Skip an xid8. A value beyond the signed range is stored as eight 0xff bytes followed by eight more bytes."""
    if key[at : at + 1] != b"\x02":
        return at + 1
    return at + (17 if key.startswith(b"\xff" * 8, at + 1) else 9)


def _skip_escaped(key: bytes, at: int) -> int:
    if key[at : at + 1] != b"\x02":
        return at + 1
    at += 1
    while True:
        at = key.find(b"\x00", at)
        if at < 0:
            return -1
        if key[at + 1 : at + 2] == b"\x00":
            return at + 2
        at += 2


def table_finder(tables: Iterable[Table]) -> Callable[[bytes], int | None]:
    """Build a function that maps a row's key to the oid of its table."""
    spans: list[tuple[bytes, bytes, Callable[[bytes], bool] | None, int]] = []
    for table in tables:
        yield_point()
        space = IndexSpace(table, table.indexes[0])
        spans += [(start, end, space.owner(), table.id) for start, end in space.whole()]
    exact = {start: table for start, _, owns, table in spans if owns is None}
    lengths = sorted({len(start) for start in exact})
    shared = [(owns, table) for _, _, owns, table in spans if owns is not None]

    def table_of(key: bytes) -> int | None:
        for length in lengths:
            found = exact.get(key[:length])
            if found is not None:
                return found
        if key.startswith(b"g"):
            return next((table for owns, table in shared if owns(key)), None)
        return None

    return table_of
