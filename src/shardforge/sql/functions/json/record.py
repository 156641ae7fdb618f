"""Converts JSON to rows: json_to_record, json_populate_record, their set forms and the jsonb equivalents.

The columns of json_to_record come from a column definition list, which only the binder sees. It gets the callable from
`record_reader(function, columns)`, and a call without such a list is rejected. json_populate_record takes its columns
from the type of its first argument. Each value is converted by its column's input function: arrays element by element,
and records field by field.

Source: PostgreSQL 15, section 9.16, and populate_record of jsonfuncs.c.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, NamedTuple

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.binary import as_text, bad_parameter, type_name
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.array import EMPTY
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.text import Node, scan
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.record import composite_fields
from shardforge.sql.types.values import Array, Record

_FUNCTIONS = frozenset(("json_to_record", "jsonb_to_record", "json_to_recordset", "jsonb_to_recordset"))
POPULATING = frozenset(
    ("json_populate_record", "jsonb_populate_record", "json_populate_recordset", "jsonb_populate_recordset")
)


class Column(NamedTuple):
    """One column of the definition list."""

    name: str
    oid: int
    typmod: int = -1


class _TreeItem:
    """A jsonb value whose text forms and children are computed on demand."""

    __slots__ = ("_tree", "kind")

    def __init__(self, tree: JsonTree) -> None:
        self._tree: Any = tree
        self.kind = type_name(tree)

    def __len__(self) -> int:
        return len(self._tree)

    def json(self) -> str:
        return format_tree(self._tree)

    def text(self) -> str:
        """The item's text, as ->> returns it."""
        return as_text(self._tree) or ""

    def items(self) -> Iterator[_Item]:
        return map(_TreeItem, each(self._tree))

    def fields(self, names: Collection[str]) -> dict[str, _Item]:
        """The object's fields that have these names."""
        return {name: _TreeItem(self._tree[name]) for name in names if name in self._tree}


class _TextItem:
    """A value inside a json text."""

    __slots__ = ("_document", "_node", "kind")

    def __init__(self, node: Node, document: str) -> None:
        self._node = node
        self._document = document
        self.kind = node.kind

    def __len__(self) -> int:
        return len(self._node.items)

    def json(self) -> str:
        return self._document[self._node.start : self._node.end]

    def text(self) -> str:
        return self._node.text if self.kind == "string" else self.json()

    def items(self) -> Iterator[_Item]:
        return (_TextItem(item, self._document) for item in each(self._node.items))

    def fields(self, names: Collection[str]) -> dict[str, _Item]:
        return {name: _TextItem(item, self._document) for name, item in self._node.fields if name in names}


_Item = _TreeItem | _TextItem


def _read(value: str | Jsonb) -> _Item:
    return _TreeItem(value.value) if isinstance(value, Jsonb) else _TextItem(scan(value, strict=True), value)


class _Reader:
    """Reads the value of one column."""

    def __init__(self, column: Column, settings: TypeSettings) -> None:
        self.column = column
        oid = column.oid
        found = types.find_type(oid)
        if found is None or oid == oids.RECORD:
            raise unsupported("a column of type record in a JSON record")
        self.fields = _readers(settings, oid) if types.is_row_type(oid) else None
        self.is_array = types.is_array(oid)
        self.is_json = oid in (oids.JSON, oids.JSONB)
        self.input = types.input_function(oid, settings, column.typmod)
        self.element = _Reader(Column(column.name, found.element, column.typmod), settings) if self.is_array else None

    def read(self, item: _Item | None, base: Any = None) -> Any:
        """Convert an item to the column's type. For a row, fields missing from the item are taken from `base`."""
        if item is None or item.kind == "null":
            return None
        if item.kind != "string":
            if self.element is not None:
                return self.array(item)
            if self.fields is not None:
                return _record(item, self.fields, base)
        value = self.input(item.json() if self.is_json else item.text())
        return types.apply_typmod(self.column.oid, self.column.typmod, value, False)

    def not_an_array(self) -> QueryError:
        hint = f'See the value of key "{self.column.name}".' if self.column.name else ""
        return QueryError("expected JSON array", "22P02", hint=hint)

    def array(self, item: _Item) -> Array:
        if item.kind != "array":
            raise self.not_an_array()
        depth = 1
        first = next(item.items(), None)
        while first is not None and first.kind == "array":
            depth, first = depth + 1, next(first.items(), None)
        dims: list[int] = [-1] * depth
        elements = frozen(self.elements(item, 0, dims))
        return Array(elements, tuple(dims)) if elements else EMPTY

    def elements(self, item: _Item, level: int, dims: list[int]) -> Iterator[Any]:
        assert self.element is not None, "only arrays have elements"
        if dims[level] not in (-1, len(item)):
            raise QueryError(
                "malformed JSON array",
                "22P02",
                detail="Multidimensional arrays must have sub-arrays with matching dimensions.",
            )
        dims[level] = len(item)
        for part in item.items():
            if level + 1 < len(dims):
                if part.kind != "array":
                    raise self.not_an_array()
                yield from self.elements(part, level + 1, dims)
            else:
                yield self.element.read(part)


def structured_value(tree: JsonTree, oid: int, typmod: int, settings: TypeSettings) -> Array | Record:
    """Convert a JSON array to an array type, or an object to a composite type. Raises: 22P02, 22023."""
    reader, item = _Reader(Column("", oid, typmod), settings), _TreeItem(tree)
    return reader.array(item) if reader.fields is None else _record(item, reader.fields)


def _readers(settings: TypeSettings, oid: int) -> list[_Reader]:
    """The readers of a composite type's fields."""
    return [_Reader(Column(*field), settings) for field in composite_fields(settings, oid)]


def _record(item: _Item, readers: Sequence[_Reader], base: Record | None = None) -> Record:
    """Convert an object to a record, taking missing fields from `base`. Raises: 22023."""
    if item.kind != "object":
        what = "an array" if item.kind == "array" else "a scalar"
        raise bad_parameter(f"cannot call populate_composite on {what}")
    fields = item.fields({reader.column.name for reader in readers})
    return Record(
        [
            base[at]
            if base is not None and reader.column.name not in fields
            else reader.read(fields.get(reader.column.name), None if base is None else base[at])
            for at, reader in enumerate(readers)
        ],
        tuple(reader.column.oid for reader in readers),
        tuple(reader.column.name for reader in readers),
    )


def _set_items(item: _Item, function: str) -> Iterator[_Item]:
    if item.kind != "array":
        what = "an object" if item.kind == "object" else "a scalar"
        if function.startswith("jsonb"):
            what = "a non-array"
        raise bad_parameter(f"cannot call {function} on {what}")
    return item.items()


def _records(
    function: str, value: str | Jsonb, readers: Sequence[_Reader], base: Record | None = None
) -> Iterator[Record]:
    for item in _set_items(_read(value), function):
        if item.kind != "object":
            raise bad_parameter(f"argument of {function} must be an array of objects")
        yield _record(item, readers, base)


def record_reader(
    function: str, columns: Sequence[Column]
) -> Callable[[EvalContext, str | Jsonb | None], Iterator[tuple[Any, ...]]] | None:
    """Return the row reader for a JSON function with a column definition list, or None for other functions."""
    if function in POPULATING:
        return _populate_reader(function, columns)
    if function not in _FUNCTIONS:
        return None

    def one(ctx: EvalContext, value: str | Jsonb | None) -> Iterator[tuple[Any, ...]]:
        if value is None:
            yield (None,) * len(columns)
            return
        yield _record(_read(value), [_Reader(column, ctx.settings) for column in columns])

    def many(ctx: EvalContext, value: str | Jsonb | None) -> Iterator[tuple[Any, ...]]:
        if value is None:
            return
        yield from _records(function, value, [_Reader(column, ctx.settings) for column in columns])

    return many if function.endswith("recordset") else one


def _no_row_type(function: str) -> QueryError:
    return QueryError(
        f"could not determine row type for result of {function}",
        "0A000",
        hint="Provide a non-null record argument, or call the function in the FROM clause "
        "using a column definition list.",
    )


def _requiring_column_list(function: str) -> Callable[[Any], Any]:
    def call(_value: Any) -> Any:
        raise _no_row_type(function)

    return call


def _readers_of(ctx: EvalContext, function: str, result: int, base: Record | None) -> list[_Reader]:
    """Return readers for the first argument's fields, as defined by its type or, for `record`, by its value."""
    if result != oids.RECORD:
        return _readers(ctx.settings, result)
    if base is None:
        raise _no_row_type(function)
    return [_Reader(Column(name, oid), ctx.settings) for name, oid in zip(base.names, base.types, strict=True)]


def populating(function: str) -> Callable[[tuple[int, ...], int], Callable[..., Any]]:
    """Return the typed factory for json_populate_record or a similar function.

    If the row's type is a domain, the binder passes the domain as an additional last argument.
    """

    def factory(arg_types: tuple[int, ...], result: int) -> Callable[..., Any]:
        if result != oids.RECORD and not types.is_row_type(result):
            raise QueryError(f"first argument of {function} must be a row type", "42804")

        def checked(ctx: EvalContext, row: Record, more: tuple[Any, ...]) -> Record:
            if result != oids.RECORD:
                ctx.session.routines.in_field_domains(row, more[-1] if arg_types[-1] == oids.REGTYPE else result)
            return row

        def one(ctx: EvalContext, base: Record | None, value: str | Jsonb | None, *more: Any) -> Any:
            readers = _readers_of(ctx, function, result, base)
            return base if value is None else checked(ctx, _record(_read(value), readers, base), more)

        def many(ctx: EvalContext, base: Record | None, value: str | Jsonb | None, *more: Any) -> Any:
            readers = _readers_of(ctx, function, result, base)
            rows = () if value is None else _records(function, value, readers, base)
            return (checked(ctx, row, more) for row in rows)

        return many if function.endswith("recordset") else one

    return factory


def _populate_reader(function: str, columns: Sequence[Column]) -> Callable[..., Iterator[tuple[Any, ...]]]:
    """Build a populate function for a column definition list, which a non-null base record must match."""
    populate = populating(function)((), oids.RECORD)
    names, declared_types = tuple(column.name for column in columns), tuple(column.oid for column in columns)

    def rows(ctx: EvalContext, base: Record | None, *args: Any) -> Iterator[tuple[Any, ...]]:
        if base is None:
            base = Record([None] * len(columns), declared_types, names)
        found = populate(ctx, base, *args)
        for record in found if function.endswith("recordset") else (found,):
            check_columns(record, declared_types)
            yield record

    return rows


def check_columns(record: Record, declared_types: tuple[int, ...]) -> None:
    """Check that a record has the column types that the query declared. Raises: 42804."""
    if record.types == declared_types:
        return
    noun = "attribute" if len(record) == 1 else "attributes"
    detail = f"Returned row contains {len(record)} {noun}, but query expects {len(declared_types)}."
    if len(record) == len(declared_types):
        position = next(i for i in range(len(declared_types)) if record.types[i] != declared_types[i])
        actual, expected = types.format_type(record.types[position]), types.format_type(declared_types[position])
        detail = f"Returned type {actual} at ordinal position {position + 1}, but query expects {expected}."
    raise other_row(detail)


def other_row(detail: str) -> QueryError:
    """Build the error for a row whose columns differ from those that the query declared."""
    return QueryError("function return row and query-specified return row do not match", "42804", detail=detail)


for _function in sorted(_FUNCTIONS):
    implements(_function)(_requiring_column_list(_function))
for _function in sorted(POPULATING):
    implements(_function, context=True, typed=True)(populating(_function))
