"""The registry of system catalog tables. Their columns come from a data file, and their rows from functions.

`data/relations.tsv` lists PostgreSQL's catalog relations with their oid, kind and columns. A module of this package
supplies a relation's rows with a generator function that takes the context and yields one dictionary (`Record`) per
row. A column missing from the dictionary is NULL. There are two ways to register a generator:

- `@rows_of("pg_locks")` runs it on every scan.
- `@cached_rows_of("pg_class")` caches its rows (see `row_cache`). A table can have several such generators, called
  *sections*, whose rows are concatenated.

The catalog of a kind of object needs no generator, because its rows follow from the kind's `columns`. A relation in
`EMPTY` has no rows by design. Any other relation without a generator does not exist.

In the data file, a column or relation that exists only in some PostgreSQL versions ends with a version range, such as
`16-`. The dictionaries contain the columns of all versions, and each version selects its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from importlib.resources import files
from typing import Any, Final

from shardforge.sql.catalog.descriptors import Column, Schema
from shardforge.sql.catalog.kinds import BY_CATALOG, ObjectKind
from shardforge.sql.catalog.relations import Find, Rows, VirtualContext, VirtualTable
from shardforge.sql.catalog.system_domains import INFORMATION_DOMAINS, domain_oid
from shardforge.sql.pgdata.releases import versions_in
from shardforge.sql.plan.catalog_narrowing import schemas_with
from shardforge.sql.stored.shown import Reader
from shardforge.sql.types.values import Array
from shardforge.sql.virtual.audience import AUDIENCE, seen_by
from shardforge.sql.virtual.row_cache import Divided, Section, find_rows, listed, printed

INTERRUPTIBLE = False  # all sessions share this module's state
CALLS_MAY_YIELD = True  # the preemption timer may interrupt its callees: nothing here changes while rows are generated

Record = dict[str, Any]
Make = Callable[[VirtualContext], Iterable[Record]]
MakeOfOne = Callable[[VirtualContext, Any], Iterable[Record]]

INFORMATION: Final = "information_schema"
_DOMAINS: Final = {domain.id: domain for domain in INFORMATION_DOMAINS}
_SCHEMA_COLUMNS: Final = ("schemaname", "table_schema", "object_schema", "constraint_schema", "udt_schema")
_DISTINCT: Final = ("check_constraints", "check_constraint_routine_usage")
"""These views omit a constraint's table, so identical constraints of several tables are listed once."""

_GENERATORS: Final[dict[tuple[str, str], Make]] = {}
_SECTIONS: Final[dict[tuple[str, str], list[tuple[Make, Divided | None]]]] = {}

EMPTY: Final = frozenset(
    {
        "pg_foreign_table",
        "pg_ident_file_mappings",
        "pg_prepared_xacts",
        "pg_replication_origin",
        "pg_replication_origin_status",
        "pg_shmem_allocations",
        "pg_shseclabel",
        "pg_stat_io",
        "pg_stat_progress_analyze",
        "pg_stat_progress_basebackup",
        "pg_stat_progress_cluster",
        "pg_stat_progress_vacuum",
        "pg_stat_slru",
        "pg_stat_sys_indexes",
        "pg_stat_sys_tables",
        "pg_stat_user_functions",
        "pg_stat_wal_receiver",
        "pg_stat_xact_user_functions",
        "pg_statio_sys_indexes",
        "pg_statio_sys_sequences",
        "pg_statio_sys_tables",
        "pg_statistic_ext_data",
        "pg_stats_ext",
        "pg_stats_ext_exprs",
        "pg_user_mappings",
        *("_pg_foreign_data_wrappers", "_pg_foreign_servers", "_pg_foreign_table_columns", "_pg_foreign_tables"),
        *("_pg_user_mappings", "column_options", "foreign_data_wrapper_options", "foreign_data_wrappers"),
        *("foreign_server_options", "foreign_servers", "foreign_table_options", "foreign_tables", "transforms"),
        *("user_mapping_options", "user_mappings"),
    }
)


def rows_of(name: str, schema: str = "pg_catalog") -> Callable[[Make], Make]:
    """Register the decorated function as the row generator of a catalog table."""

    def register(make: Make) -> Make:
        assert (schema, name) not in _GENERATORS, "a catalog table has one generator"
        _GENERATORS[schema, name] = make
        return make

    return register


def cached_rows_of(name: str, schema: str = "pg_catalog", *, by_relation: bool = False) -> Callable[[Make], Make]:
    """Register the decorated function as the next section of a table whose rows are cached.

    The function may read only `ctx.snapshot`, and must wrap session-dependent text in `Printed`. With `by_relation`, it
    is called once per relation, with a snapshot that lists only that relation.
    """

    def register(make: Make) -> Make:
        _SECTIONS.setdefault((schema, name), []).append((make, Divided.BY_RELATION if by_relation else None))
        return make

    return register


def cached_rows_of_each(name: str, divided: Divided, schema: str = "pg_catalog") -> Callable[[MakeOfOne], MakeOfOne]:
    """As `cached_rows_of`, for a function that generates the rows of one type, routine, named object or schema."""

    def register(make: MakeOfOne) -> MakeOfOne:
        _SECTIONS.setdefault((schema, name), []).append((partial(_of_each, make, divided), divided))
        return make

    return register


def _of_each(make: MakeOfOne, divided: Divided, ctx: VirtualContext) -> Iterator[Record]:
    return (record for one in listed(ctx, divided) for record in make(ctx, one))


def reader_of(ctx: VirtualContext) -> Reader:
    """The `Reader` that prints definitions for this session."""
    return Reader(ctx.snapshot, ctx.search_path, ctx.settings)


def wanted_schemas(ctx: VirtualContext) -> Iterable[Schema]:
    """The schemas that a query filters on by name or oid, or all schemas if it has no such filter."""
    if ctx.wanted is None:
        return ctx.snapshot.schemas()
    return filter(None, map(ctx.snapshot.schema_by_id, sorted(schemas_with(ctx.snapshot, ctx.wanted[1]))))


def lines_of(name: str) -> list[list[str]]:
    """Read a TSV data file into lists of fields."""
    text = files(__package__).joinpath("data", f"{name}.tsv").read_text("utf-8")
    return [line.split("\t") for line in text.splitlines()]


def _columns(text: str, version: int) -> tuple[Column, ...]:
    columns: list[Column] = []
    for part in text.split(" "):
        name, type_oid, not_null, *span = part.split(":")
        if not span or version in versions_in(*span):
            domain = _DOMAINS.get(domain_oid(int(type_oid)))
            base_type, domain_id = (int(type_oid), 0) if domain is None else (domain.type_oid, domain.id)
            columns.append(Column(len(columns) + 1, name, base_type, not_null=not_null == "1", domain=domain_id))
    return tuple(columns)


def _generator(make: Make, names: list[str]) -> Rows:
    schema = next((name for name in _SCHEMA_COLUMNS if name in names), "")

    def rows(ctx: VirtualContext) -> Iterator[tuple[Any, ...]]:
        name, values = ctx.wanted or ("", frozenset())
        for record in make(ctx):
            get = record.get
            if name and get(name) not in values:
                continue
            if not schema or get(schema) != "pg_toast":  # tables in pg_toast appear only in pg_class
                yield tuple(map(get, names))

    return rows


def _uncached_rows(sections: list[Section], ctx: VirtualContext) -> Iterator[tuple[Any, ...]]:
    return (printed(row, ctx) for section in sections for row in section.rows(ctx))


def _seen(
    view: str, source: Callable[..., Iterable[tuple[Any, ...]]], ctx: VirtualContext, *conditions: Any
) -> Iterable[tuple[Any, ...]]:
    rows = seen_by(ctx, source(ctx, *conditions))
    return dict.fromkeys(rows) if view in _DISTINCT else rows


def _no_rows(ctx: VirtualContext) -> Iterable[Record]:
    return ()


def _declared_rows(kind: ObjectKind, ctx: VirtualContext) -> Iterator[Record]:
    """One row for each named object of a kind, with the columns that the kind declares."""
    struct: Any = kind.struct
    columns = [entry.split("=") for entry in kind.columns.split()]
    for found in ctx.snapshot.objects.of_kind(struct) if columns else ():
        values = ((column, getattr(found, field)) for column, field in columns)
        yield {column: Array(value) if isinstance(value, tuple) else value for column, value in values}


@cache
def all_tables(version: int) -> dict[tuple[str, str], VirtualTable]:
    """Every catalog table of a version that has a generator or is empty, by schema and name."""
    found = {}
    for schema, name, oid, kind, type_oid, columns_text, *span in lines_of("relations"):
        if span and version not in versions_in(*span):
            continue
        make = _GENERATORS.get((schema, name)) or (_no_rows if name in EMPTY else None)
        if make is None and (schema, name) not in _SECTIONS:
            if int(oid) not in BY_CATALOG:
                continue
            make = partial(_declared_rows, BY_CATALOG[int(oid)])
        columns = _columns(columns_text, version)
        names = [column.name for column in columns] + [AUDIENCE] * (schema == INFORMATION)
        find: Find | None = None
        if make is not None:
            rows = _generator(make, names)
        else:
            sections = [Section(_generator(one, names), divided) for one, divided in _SECTIONS[schema, name]]
            rows, find = partial(_uncached_rows, sections), partial(find_rows, sections)
        if schema == INFORMATION:
            rows, find = partial(_seen, name, rows), None if find is None else partial(_seen, name, find)
        found[schema, name] = VirtualTable(int(oid), schema, name, columns, rows, kind, int(type_oid), find)
    return found
