"""The registry of catalog tables: their columns come from a data file, and their rows from functions.

`data/relations.tsv` holds PostgreSQL 15's own catalog relations with oid, kind and columns. A module of this package
gives one its rows with `@rows_of("pg_class")`: a function of the context that yields one dictionary per row; a
column that is not in it is NULL. A relation in `EMPTY` truly has no rows here; one that is in neither does not exist.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from importlib.resources import files
from typing import Any, Final

from shardforge.sql.catalog.descriptors import Column
from shardforge.sql.catalog.relations import VirtualContext, VirtualTable
from shardforge.sql.stored.shown import Reader

INTERRUPTIBLE = False  # all sessions share its state

Record = dict[str, Any]
Make = Callable[[VirtualContext], Iterable[Record]]

_MAKERS: Final[dict[tuple[str, str], Make]] = {}

EMPTY: Final = frozenset(
    {
        "pg_event_trigger",
        "pg_foreign_data_wrapper",
        "pg_foreign_server",
        "pg_foreign_table",
        "pg_largeobject",
        "pg_parameter_acl",
        "pg_prepared_xacts",
        "pg_replication_origin",
        "pg_replication_origin_status",
        "pg_seclabel",
        "pg_seclabels",
        "pg_shseclabel",
        "pg_stat_progress_analyze",
        "pg_stat_progress_basebackup",
        "pg_stat_progress_cluster",
        "pg_stat_progress_vacuum",
        "pg_stat_sys_indexes",
        "pg_stat_sys_tables",
        "pg_stat_user_functions",
        "pg_stat_wal_receiver",
        "pg_statio_sys_indexes",
        "pg_statio_sys_sequences",
        "pg_statio_sys_tables",
        "pg_statistic_ext_data",
        "pg_stats_ext",
        "pg_transform",
        "pg_user_mapping",
        "pg_user_mappings",
    }
)


def rows_of(name: str, schema: str = "pg_catalog") -> Callable[[Make], Make]:
    """Register the function as the rows of a catalog table."""

    def register(make: Make) -> Make:
        assert (schema, name) not in _MAKERS, "a catalog table has one generator"
        _MAKERS[schema, name] = make
        return make

    return register


def reader_of(ctx: VirtualContext) -> Reader:
    """The session, as the reader of definitions."""
    return Reader(ctx.snapshot, ctx.search_path, ctx.settings)


def lines_of(name: str) -> list[list[str]]:
    """The fields of a data file's lines."""
    text = files(__package__).joinpath("data", f"{name}.tsv").read_text("utf-8")
    return [line.split("\t") for line in text.splitlines()]


def _columns(text: str) -> tuple[Column, ...]:
    columns = []
    for number, part in enumerate(text.split(" "), start=1):
        name, type_oid, not_null = part.rsplit(":", 2)
        columns.append(Column(number, name, int(type_oid), not_null=not_null == "1"))
    return tuple(columns)


LASTING: Final = frozenset({"pg_class"})
"""Tables whose rows follow from the catalog alone. All of them are asked for again and again between two changes."""
LASTING_MAX: Final = 4

_lasting: dict[tuple[str, int], list[tuple[Any, ...]]] = {}
"""Cached rows by table and snapshot version. Only the latest few are kept."""


def _generator(make: Make, columns: tuple[Column, ...], lasting: str) -> Any:
    names = [column.name for column in columns]
    schema = next((name for name in names if name in ("schemaname", "table_schema")), "")

    def kept(ctx: VirtualContext) -> Iterator[tuple[Any, ...]]:
        place = lasting, ctx.snapshot.version
        known = _lasting.get(place)
        if known is not None:
            yield from known
            return
        made = []
        for row in rows(ctx):
            made.append(row)
            yield row
        if len(_lasting) >= LASTING_MAX:
            del _lasting[next(iter(_lasting))]
        _lasting[place] = made

    def rows(ctx: VirtualContext) -> Iterator[tuple[Any, ...]]:
        name, values = ctx.wanted or ("", frozenset())
        for record in make(ctx):
            get = record.get
            if name and get(name) not in values:
                continue
            if not schema or get(schema) != "pg_toast":  # whose tables are listed in pg_class alone
                yield tuple([get(name) for name in names])

    return (lambda ctx: rows(ctx) if ctx.wanted else kept(ctx)) if lasting else rows


def _no_rows(ctx: VirtualContext) -> Iterable[Record]:
    return ()


@cache
def all_tables() -> dict[tuple[str, str], VirtualTable]:
    """Every catalog table that has a generator or is empty, by schema and name."""
    found = {}
    for schema, name, oid, kind, type_oid, columns_text in lines_of("relations"):
        make = _MAKERS.get((schema, name)) or (_no_rows if name in EMPTY else None)
        if make is not None:
            columns = _columns(columns_text)
            found[schema, name] = VirtualTable(
                int(oid),
                schema,
                name,
                columns,
                _generator(make, columns, name if name in LASTING else ""),
                kind,
                int(type_oid),
            )
    return found


def registered() -> dict[tuple[str, str], Make]:
    """The generators, for tests."""
    return _MAKERS
