"""Resolves the operator class of an index column: its type's default, or the one that the user named.

`class_of` finds the row of pg_opclass, and `index_layout` the implementations (`sql.opclasses`) of an index's classes.

Source: PostgreSQL 15, src/backend/commands/indexcmds.c (ResolveOpClass, GetDefaultOpClass).
"""

from __future__ import annotations

from functools import cache, lru_cache
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.extensions import EVERY
from shardforge.sql.catalog.indexes import Index, IndexColumn, key_oid
from shardforge.sql.opclasses.base import SCALARS, UNKEYED, IndexedType, OperatorClass
from shardforge.sql.opclasses.registry import class_of_type, has_key_form, named_class
from shardforge.sql.opclasses.terms import ScalarTerms, SingleTerm
from shardforge.sql.pgdata import OpclassRow
from shardforge.sql.types.registry import find_type, format_type

ACCESS_METHODS: Final = {
    "btree": 403,
    "hash": 405,
    "gist": 783,
    "gin": 2742,
    "spgist": 4000,
    "brin": 3580,
    "ivfflat": 15890,
    "hnsw": 15891,
    "bloom": 15892,
}
METHOD_NAMES: Final = {oid: name for name, oid in ACCESS_METHODS.items()}
EXTENSION_METHODS: Final = {"ivfflat": "vector", "hnsw": "vector", "bloom": "bloom"}
"""Access methods that extensions provide, with the name of the extension."""
ANYARRAY, ANYENUM, ANYRANGE, ANYMULTIRANGE, RECORD = 2277, 3500, 3831, 4537, 2249
_STORED_ALIKE: Final = {1043: 25, 650: 869}
"""varchar uses the classes of text, and cidr those of inet."""


def refuse_index_method(name: str) -> None:
    """Raises: 55000 if an index access method is named where a table access method is required."""
    if name in ACCESS_METHODS:
        raise QueryError(f'access method "{name}" is not of type TABLE', "55000")


def check_table_method(name: str) -> None:
    """Raises: 55000 or 42704 unless this is `heap`, the only table access method."""
    refuse_index_method(name)
    if name != "heap":
        raise QueryError(f'access method "{name}" does not exist', "42704")


@cache
def _classes(method: str) -> tuple[OpclassRow, ...]:
    return tuple(row for row in pgdata.opclasses() if row.opcmethod == ACCESS_METHODS[method])


def _accepted_input_types(type_oid: int) -> tuple[int, ...]:
    """The input types of the operator classes that accept a type, starting with the type itself."""
    known = find_type(type_oid)
    general = 0
    if known is not None and known.element and known.length == -1:
        general = ANYARRAY
    elif known is not None and known.kind == "e":
        general = ANYENUM
    elif known is not None and known.kind == "c":
        general = RECORD
    elif known is not None and known.kind in ("r", "m"):
        general = ANYRANGE if known.kind == "r" else ANYMULTIRANGE
    return tuple(filter(None, (type_oid, _STORED_ALIKE.get(type_oid), general)))


def accepts(input_type: int, type_oid: int) -> bool:
    """Whether a class or function for the type `input_type` accepts values of `type_oid` without conversion."""
    return input_type in _accepted_input_types(type_oid)


def default_class(method: str, type_oid: int, sources: frozenset[str] = EVERY) -> OpclassRow | None:
    """The default class for an index column of a type. `sources` lists the available extensions."""
    for accepted in _accepted_input_types(type_oid):
        for row in _classes(method):
            if row.opcdefault and row.opcintype == accepted and row.extension in sources:
                return row
    return None


def class_named(method: str, name: str, type_oid: int, sources: frozenset[str] = EVERY) -> OpclassRow:
    """Look up a class by name. Raises: 42704, or 42804 if it does not accept the type."""
    named = [row for row in _classes(method) if row.opcname == name and row.extension in sources]
    if not named:
        raise QueryError(f'operator class "{name}" does not exist for access method "{method}"', "42704")
    found = next((row for row in named if row.opcintype in _accepted_input_types(type_oid)), None)
    if found is None:
        raise QueryError(f'operator class "{name}" does not accept data type {format_type(type_oid, None)}', "42804")
    return found


def class_input_type(method: str, name: str, type_oid: int, sources: frozenset[str]) -> int:
    """The type to which a column must be cast for the named class, or else a default class, to accept it.

    This is `type_oid` itself unless an implicit binary cast is needed, such as from citext to text.
    """
    rows = [row for row in _classes(method) if (row.opcname == name if name else row.opcdefault)]
    inputs = {row.opcintype for row in rows if row.extension in sources}
    if not inputs.isdisjoint(_accepted_input_types(type_oid)):
        return type_oid
    casts = (pgdata.casts().get((type_oid, input_type)) for input_type in inputs)
    binary_casts = [cast.casttarget for cast in casts if cast and (cast.castcontext, cast.castmethod) == ("i", "b")]
    return min(binary_casts, default=type_oid)  # text is the preferred type, and has the lowest oid


def class_of(method: str, part: IndexColumn) -> OpclassRow | None:
    """The class of an index column."""
    if part.operator_class:
        return class_named(method, part.operator_class, part.type_oid)
    return default_class(method, part.type_oid)


def compares_as(name: str, method: str, part: IndexColumn) -> bool:
    """Whether an index column has the class of that name, or one with the same operators."""
    own = class_of(method, part)
    alike = (
        row for row in _classes(method) if own and (row.opcfamily, row.opcintype) == (own.opcfamily, own.opcintype)
    )
    return any(row.opcname == name for row in alike)


class IndexLayout(NamedTuple):
    """The implementation of each column's class, and how their keys are arranged in entries."""

    classes: tuple[OperatorClass, ...]
    inverted: bool = False
    """Whether each key of each column has an entry of its own. Otherwise a row has one entry for all columns."""
    repeated: int = 0
    """The number of leading columns that are `repeated`."""


def index_layout(index: Index) -> IndexLayout:
    """The layout of an index."""
    return _layout(index.method, index.columns)


def is_inverted(index: Index) -> bool:
    """Whether a row has an entry for each term of its values, instead of a single entry."""
    return index.method != "btree" and index_layout(index).inverted


def registered_class(method: str, part: IndexColumn) -> OperatorClass | None:
    """The implementation of a column's class, if it is selected by name and not by the column's type."""
    row = None if method in ("btree", "hash") else class_of(method, part)
    if row is None:
        return None
    return named_class(IndexedType(row.opcname, key_oid(part.type_oid, part.key_revision), part.has_older_keys))


@lru_cache(maxsize=4096)
def _layout(method: str, columns: tuple[IndexColumn, ...]) -> IndexLayout:
    pairs = [(part, registered_class(method, part)) for part in columns]
    pairs = [(part, None if one and one.many_keys and part.single_key else one) for part, one in pairs]
    repeated = sum([part.repeated for part in columns])
    inverted = method == "gin" or repeated > 0 or any(one is not None and one.many_keys for _, one in pairs)
    classes = [one or _class_by_type(method, part, inverted=inverted) for part, one in pairs]
    if inverted:
        classes = [one if one.many_keys else SingleTerm(one) for one in classes]
    return IndexLayout(tuple(classes), inverted, repeated)


def _class_by_type(method: str, part: IndexColumn, *, inverted: bool) -> OperatorClass:
    oid = key_oid(part.type_oid, part.key_revision)
    if method == "gin":
        return ScalarTerms(oid, sorted_terms=part.sorted_terms)
    found = class_of_type(oid, grouped=part.grouped or inverted)
    if found is SCALARS and part.single_key and not has_key_form(oid):
        return UNKEYED
    return ScalarTerms(oid, sorted_terms=True) if inverted and found is SCALARS else found
