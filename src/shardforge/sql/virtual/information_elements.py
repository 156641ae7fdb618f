"""information_schema: data_type_privileges and element_types.

data_type_privileges has a row for every column, attribute, domain, parameter and routine result. element_types has a
row for each of those whose type is an array. The `_in_*` functions enumerate these items for both views, and
`_identifier` and `_element` build each view's own columns.

Source: PostgreSQL 15, chapter 37 of the manual.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Column, CompositeType, Domain, UserType, fields_of
from shardforge.sql.catalog.privileges import COLUMN_RIGHTS
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.routines import Known, row_of
from shardforge.sql.virtual.audience import AUDIENCE, Audience, holders, users
from shardforge.sql.virtual.base import INFORMATION, Record, cached_rows_of, cached_rows_of_each
from shardforge.sql.virtual.information_objects import (
    Listed,
    columns_of,
    name_of,
    named,
    of_relations,
    of_types,
    specific_name,
)
from shardforge.sql.virtual.information_routines import built_in_procs, callers
from shardforge.sql.virtual.information_types import collation_facts, collation_of, element_type, type_names
from shardforge.sql.virtual.listings import schema_name
from shardforge.sql.virtual.row_cache import Divided


class _Typed(NamedTuple):
    """A column, an attribute, a domain, a parameter or a result."""

    within: Record
    """The columns that identify the containing object."""
    number: int | None
    type_oid: int
    audience: Audience | None
    collation: str = ""


type _Show = Callable[[VirtualContext, _Typed], Record | None]


def _column(ctx: VirtualContext, within: Record, column: Column, audience: Audience | None) -> _Typed:
    return _Typed(within, column.id, column.domain or column.type_oid, audience, collation_of(ctx, column))


def _in_relation(ctx: VirtualContext, relation: Listed) -> Iterator[_Typed]:
    within = {**name_of(ctx, "object", relation), "object_type": "TABLE"}
    for column in columns_of(relation):
        yield _column(ctx, within, column, users(ctx, relation, COLUMN_RIGHTS, column.id))


def _in_type(ctx: VirtualContext, found: UserType) -> Iterator[_Typed]:
    name, audience = name_of(ctx, "object", found), holders(found, "U")
    if isinstance(found, Domain):
        yield _Typed({**name, "object_type": "DOMAIN"}, 1, found.parent or found.type_oid, audience, found.collation)
    elif isinstance(found, CompositeType):
        for column in fields_of(found):
            yield _column(ctx, {**name, "object_type": "USER-DEFINED TYPE"}, column, audience)


def _in_proc(ctx: VirtualContext, schema: str, row: pgdata.ProcRow, audience: Audience | None) -> Iterator[_Typed]:
    within = {**named(ctx, "object", schema, specific_name(row.proname, row.oid)), "object_type": "ROUTINE"}
    for number, type_oid in enumerate(row.proallargtypes or row.proargtypes, start=1):
        yield _Typed(within, number, type_oid, audience)
    yield _Typed(within, None if row.prokind == "p" else 0, row.prorettype, audience)


def _in_built_in_procs(ctx: VirtualContext) -> Iterator[_Typed]:
    for schema, row in built_in_procs(ctx):
        yield from _in_proc(ctx, schema, row, callers(ctx, row, None))


def _in_routine(ctx: VirtualContext, known: Known) -> Iterator[_Typed]:
    routine = known.routine
    return _in_proc(ctx, schema_name(ctx, routine.schema_id), row_of(routine, declared=True), holders(routine, "X"))


def _identifier(_ctx: VirtualContext, typed: _Typed) -> Record:
    return {"dtd_identifier": None if typed.number is None else str(typed.number)}


def _element(ctx: VirtualContext, typed: _Typed) -> Record | None:
    element = element_type(ctx, typed.type_oid)
    if not element:
        return None
    return {
        **type_names(ctx, element),
        **collation_facts(ctx, typed.collation),
        "collection_type_identifier": str(typed.number),
        "dtd_identifier": f"a{typed.number}",
    }


def _rows(show: _Show, find: Callable[..., Iterable[_Typed]], ctx: VirtualContext, *found: Any) -> Iterator[Record]:
    for typed in find(ctx, *found):
        if (record := show(ctx, typed)) is not None:
            yield {**typed.within, **record, AUDIENCE: typed.audience}


def _register(view: str, show: _Show) -> None:
    of_relations(view)(partial(_rows, show, _in_relation))
    of_types(view)(partial(_rows, show, _in_type))
    cached_rows_of(view, INFORMATION)(partial(_rows, show, _in_built_in_procs))
    cached_rows_of_each(view, Divided.BY_ROUTINE, INFORMATION)(partial(_rows, show, _in_routine))


_register("data_type_privileges", _identifier)
_register("element_types", _element)
