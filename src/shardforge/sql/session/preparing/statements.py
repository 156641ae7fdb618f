"""Binds and plans a parsed statement."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import LaterFree, each, free_tree_later
from shardforge.sql.bind import BindEnvironment, bind_statement, walk
from shardforge.sql.bind.dml.view_columns import Ruled
from shardforge.sql.bind.effects import sees_writes
from shardforge.sql.bind.environment import Variables
from shardforge.sql.bind.partition_maps import Kept
from shardforge.sql.bind.tree import BoundStatement, OutputColumn, Update
from shardforge.sql.bind.typenames import domain_base_type
from shardforge.sql.catalog.descriptors import DOMAIN_OIDS
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import Executable
from shardforge.sql.execute.partition_choice import PartitionChoice, changes_of_partitioned
from shardforge.sql.parse import Statement, parse
from shardforge.sql.parse.statements import LONG_TEXT, parse_query
from shardforge.sql.plan import plan
from shardforge.sql.plan.partition_scans import Reading, numbered, unexpanded_scans, with_partitions_read
from shardforge.sql.plan.planner import INLINE_FUNCTIONS, switched_off
from shardforge.sql.routines.inlining import calls_sql, inline_functions
from shardforge.sql.routines.stamps import with_stamps
from shardforge.sql.session.plan_cache.outline import Outline
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.tables_used import reads_rows, tables_used
from shardforge.sql.session.preparing import rules
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.settings.values import Settings

PLANNABLE = {
    "SelectStmt": "select",
    "InsertStmt": "insert",
    "UpdateStmt": "update",
    "DeleteStmt": "delete",
    "MergeStmt": "merge",
}
_QUERY_WRAPPERS = {"CopyStmt", "DeclareCursorStmt", "ExplainStmt", "CreateTableAsStmt"}
UNKNOWN_TYPES = (0, 705)
TEXT = 25


def kind_of(node: dict[str, Any]) -> str:
    """Return the statement's kind: 'select', 'insert' and so on, or else its node's name in lower case."""
    name = next(iter(node))
    return PLANNABLE.get(name, name.lower())


def prepare_statement(
    statement: Statement,
    declared_types: Sequence[int],
    catalog: RecordingCatalog,
    settings: Settings,
    search_path: tuple[str, ...],
    result_columns: tuple[OutputColumn, ...] | None = None,
    variables: Variables | None = None,
    inside: frozenset[tuple[int, str]] = frozenset(),
) -> Prepared:
    """Bind and plan a statement. A utility command such as SET gets no plan, because the session runs it directly.

    `result_columns` describes the rows of a command that returns rows (SHOW, EXPLAIN, FETCH, EXECUTE). `inside` lists
    the rules that the statement is an action of. Raises: 42P18 for a parameter whose type cannot be inferred.
    """
    kind = kind_of(statement.node)
    declared = tuple(declared_types)
    types, domains = _base_types(declared, catalog)
    if not is_planned(statement.node):
        return Prepared(
            statement,
            kind,
            tuple(types),
            result_columns,
            None,
            catalog.dependencies,
            declared,
            variables=variables,
            parameter_domains=domains,
        )
    environment = BindEnvironment(
        catalog=catalog,
        search_path=search_path,
        settings=settings,
        parameter_types=[None if t in UNKNOWN_TYPES else t for t in types],
        parameter_domains=domains,
        text=statement.text,
        variables=variables,
    )
    ruled = rules.rules_for(catalog, statement.node, search_path, replica=settings.replica)
    if ruled is not None:
        if statement.marked is not None:  # rules need the parser's unabridged tree
            statement = replace(statement, node=parse(statement.text)[0].node, marked=None)
        return _rewritten(statement, ruled, environment, settings, declared, inside)
    return planned(statement, bind_statement(statement.node, environment), environment, settings, declared)


def _rewritten(
    statement: Statement,
    ruled: Ruled,
    environment: BindEnvironment,
    settings: Settings,
    declared: tuple[int, ...],
    inside: frozenset[tuple[int, str]],
) -> Prepared:
    """Prepare a statement that rules rewrite into other statements."""
    catalog = _recording(environment)

    def make(node: dict[str, Any], types: Sequence[int], inside: frozenset[tuple[int, str]]) -> Prepared:
        return prepare_statement(
            replace(statement, node=node),
            types,
            catalog,
            settings,
            tuple(environment.search_path),
            variables=environment.variables,
            inside=inside,
        )

    steps, needs, columns = rules.prepare(ruled, statement.node, environment, make, inside)
    return Prepared(
        statement,
        kind_of(statement.node),
        tuple(TEXT if t in (None, *UNKNOWN_TYPES) else t for t in environment.parameter_types),
        columns,
        None,
        catalog.dependencies,
        declared,
        variables=environment.variables,
        needs=needs,
        parameter_domains=environment.parameter_domains,
        steps=steps,
    )


def planned(
    statement: Statement,
    bound: BoundStatement,
    environment: BindEnvironment,
    settings: Settings,
    declared_types: tuple[int, ...] = (),
) -> Prepared:
    """Plan and compile a bound statement."""
    catalog = _recording(environment)
    if isinstance(bound, Update) and bound.table.triggers and settings.fast_paths and not settings.replica:
        bound = with_stamps(bound, environment, catalog.unrecorded())
    parts = list(walk.nodes(bound))
    if calls_sql(parts, catalog) and INLINE_FUNCTIONS not in switched_off(settings.planner_off):
        bound = inline_functions(bound, environment)
        parts = list(walk.nodes(bound))
    needs = environment.needs.listed()
    changed: dict[int, Kept] = {change.table.id: {} for change in changes_of_partitioned(parts)}
    make = partial(plan, catalog=catalog, replica=settings.replica, off=settings.planner_off)
    outline = None
    if changed or unexpanded_scans(parts):
        readings: list[Reading] = []
        bound = numbered(bound)
        plan_ = make(bound, changed=changed, readings=readings)
        choice = PartitionChoice(bound, readings)
        if choice.may_exclude:
            outline = Outline(bound, choice)
        else:
            bound, changed = with_partitions_read(bound, catalog, None), {}
            plan_, parts = make(bound), list(walk.nodes(bound))
    else:
        plan_ = make(bound)
    types = tuple(TEXT if t in (None, *UNKNOWN_TYPES) else t for t in environment.parameter_types)
    fast_paths = settings.fast_paths and outline is None
    executable = Executable(plan_, packed=environment.variables is None, fast_paths=fast_paths)
    executable.is_outline = outline is not None
    later_free = None
    if len(statement.text) > LONG_TEXT and outline is None:
        free_tree_later([bound, plan_])
        later_free = LaterFree(executable)
    return Prepared(
        statement,
        kind_of(statement.node),
        types,
        plan_.columns,
        executable,
        catalog.dependencies,
        declared_types,
        locks=tables_used(parts, catalog, needs, changed),
        variables=environment.variables,
        needs=needs,
        parameter_domains=environment.parameter_domains,
        later_free=later_free,
        reads=reads_rows(bound, parts),
        outline=outline,
        calls_see_writes=any(map(sees_writes, each(parts))),
    )


def _recording(environment: BindEnvironment) -> RecordingCatalog:
    assert isinstance(environment.catalog, RecordingCatalog), "a plan has to know what it depends on"
    return environment.catalog


def _base_types(declared: Sequence[int], catalog: CatalogSnapshot) -> tuple[list[int], dict[int, int]]:
    """Return the declared types with domains replaced by their base types, and the domains by position."""
    domains = {n: oid for n, oid in enumerate(declared) if oid in DOMAIN_OIDS}
    base_types = [
        domain_base_type(catalog, oid, "", array=False).oid
        if n in domains and catalog.domain_by_id(oid & ~1) is not None
        else oid
        for n, oid in enumerate(declared)
    ]
    return base_types, domains


def is_planned(node: dict[str, Any]) -> bool:
    """Whether a statement is bound and planned. All others are utility commands."""
    name, inner = next(iter(node.items()))
    if name == "UpdateStmt":
        return constraints_to_revalidate(node) is None
    return name in PLANNABLE and not (name == "SelectStmt" and "intoClause" in inner)


def constraints_to_revalidate(node: dict[str, Any]) -> dict[str, Any] | None:
    """Recognize `UPDATE pg_constraint SET convalidated = false`. Returns None for any other statement.

    The result is a query for the table and oid of each constraint that the UPDATE matches.
    """
    update = node.get("UpdateStmt")
    if update is None or update["relation"]["relname"] != "pg_constraint":
        return None
    relation, [target, *others] = update["relation"], [item["ResTarget"] for item in update["targetList"]]
    plain = not others and update.keys() <= {"relation", "targetList", "whereClause"}
    if not plain or relation.get("schemaname", "pg_catalog") != "pg_catalog" or target["name"] != "convalidated":
        return None
    constant = target["val"].get("A_Const", {})
    if "boolval" not in constant or constant["boolval"].get("boolval"):
        return None
    select = parse_query("SELECT conrelid, oid")["SelectStmt"]
    source = {"fromClause": [{"RangeVar": {**relation, "schemaname": "pg_catalog"}}]}
    return {"SelectStmt": {**select, **source, **{key: update[key] for key in update.keys() & {"whereClause"}}}}


def carried_query(node: dict[str, Any]) -> dict[str, Any] | None:
    """Return the query inside COPY, DECLARE, EXPLAIN, CREATE TABLE AS or SELECT INTO, which share its parameters."""
    name, inner = next(iter(node.items()))
    if name == "SelectStmt" and "intoClause" in inner:
        return {name: {key: value for key, value in inner.items() if key != "intoClause"}}
    query: dict[str, Any] | None = inner.get("query") if name in _QUERY_WRAPPERS else constraints_to_revalidate(node)
    return query


def check_parameter_count(prepared: Prepared, given: int) -> None:
    """Raise 08P01 unless the statement takes exactly `given` parameters."""
    required = len(prepared.parameter_types)
    if given != required:
        raise QueryError(
            f"bind message supplies {given} parameters, but prepared statement requires {required}",
            "08P01",
        )
