"""Binds and runs fragments: the SQL expressions and statements embedded in a routine body.

A fragment is bound over the body's variables when it is first reached, and its plan is cached while its dependencies
are valid. An expression that needs no table is evaluated directly. Anything else runs as a statement of the session,
with the variables as parameters. A fragment that uses the fields of a `record` is rebound when the record's shape
changes.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_exec.c (exec_eval_expr, exec_simple_check_plan).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.cleanup import followed_by
from shardforge.sql.bind import BindEnvironment, bind_value
from shardforge.sql.bind.definitions import BARE_SELECT, marked
from shardforge.sql.bind.dml.current_of import with_keys
from shardforge.sql.bind.expressions.collation import ordered_around
from shardforge.sql.bind.expressions.declared_domains import WITH_DOMAINS
from shardforge.sql.bind.expressions.domains import has_domains, in_domains
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import ColumnId, OutputColumn
from shardforge.sql.catalog.privileges import Access, Need
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.context import AS_FETCHED
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.expressions.dependence import Dependence, dependence
from shardforge.sql.execute.generated.expressions import function_of_parameters
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.execute.spilling.held_rows import gathered, let_go
from shardforge.sql.parse import Statement, checked, parse
from shardforge.sql.parse.backslashes import with_escapes
from shardforge.sql.routines.conversion import cast
from shardforge.sql.routines.effects import require_query
from shardforge.sql.routines.frame import Frame
from shardforge.sql.routines.syntax import Dynamic, Fragment
from shardforge.sql.routines.variables import UNCOLLATED, Names, Shape, Variable, VariableResolver
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type
from shardforge.sql.types.values import Record

_PLAIN_SELECT = BARE_SELECT | {"targetList"}
ANY_TYPE = (0, -1)
"""The target type that leaves an expression's own type unchanged."""
ONLY_COUNTED: Final = -2
"""A value of the row limit `most`: produce all rows, but only count them."""


@dataclass(slots=True, eq=False)
class Value:
    """The plan of an expression that is evaluated directly.

    `shapes` has the field names, types and collations that it assumes for each record variable, by slot.
    """

    function: Function
    type: int
    shapes: dict[int, Shape]
    needs: tuple[Need, ...]
    dependencies: Any = None
    is_pure: bool = False
    """Whether it has no side effects. If so, `function` is generated code that takes the variables instead of a row."""
    type_collation: str = ""
    """The collation of the expression's domain."""
    domain: int = 0
    origins: dict[int, Sequence[Any]] = field(default_factory=dict)
    """The query columns that it assumes each record variable came from, by slot (see `VariableResolver`)."""


@dataclass(slots=True, eq=False)
class Query:
    """The plan of a fragment that runs as a statement of the session."""

    prepared: Any
    shapes: dict[int, Shape]
    statement: Statement
    origins: dict[int, Sequence[Any]]
    used: set[tuple[int, ...]]
    """The variables and fields that it refers to (see `VariableResolver`)."""
    domain: int = 0
    """The domain of its only column, once it has run as an expression."""

    @property
    def dependencies(self) -> Any:
        """The catalog objects that its plan depends on."""
        return self.prepared.dependencies


@dataclass(slots=True, eq=False)
class Rows:
    """The result of a statement. `count` is the number of rows that it returned or changed."""

    columns: tuple[OutputColumn, ...]
    rows: Sequence[Any]
    """The rows. They can be `HeldRows`, which hold resources, so the caller must close them with `let_go`.

    That is unnecessary if the caller requested only a query's first rows.
    """
    count: int
    later: AsyncIterator[list[Any]] | None = None
    """Batches that are produced on demand, instead of `rows`. The caller must close the iterator.

    It is set only if the row limit was AS_FETCHED and the query has side effects.
    """
    tag: str = ""
    """The command tag of a statement that returns no rows."""
    using: Sequence[tuple[Any, int]] = ()
    """The value and type of each parameter, if EXECUTE ran the statement."""


def _fits(plan: Value | Query, values: Sequence[Any]) -> bool:
    """Whether the records whose fields the plan uses still have the same shape."""
    for slot, shape in plan.shapes.items():
        value = values[slot]
        if shape == UNCOLLATED:  # not `is`: compiled code copies a tuple of fixed length
            if value is not None and value.collations:
                return False
        elif value is None or (value.names, value.types, value.collations) != shape:
            return False
    return not plan.origins or all(values[slot].columns == columns for slot, columns in plan.origins.items())


def meaning_of(frame: Frame, fragment: Fragment) -> VariableResolver:
    """Return the resolver for the variable names that are in scope for a fragment of the running body."""
    body = frame.body
    records = {slot: (v.names, v.types, v.collations) for slot, v in enumerate(frame.values) if isinstance(v, Record)}
    columns = {slot: frame.values[slot].columns for slot in records}
    return VariableResolver(
        fragment.names, body.variables, records, preferred=body.preferred, collation=body.collation, columns=columns
    )


def _prepare_value(frame: Frame, fragment: Fragment, target: tuple[int, int]) -> Value | Query:
    statement = checked(parse(f"SELECT {fragment.text}")[0])
    select = marked(statement.node, fragment.definition)["SelectStmt"]
    if select.keys() <= _PLAIN_SELECT and len(select["targetList"]) == 1:
        node = fragment.tree or select["targetList"][0]["ResTarget"]["val"]
        value, dependencies = frame.host.recorded(partial(_bind_value, frame, fragment, node, target))
        if value is not None:
            value.dependencies = dependencies
            return value
    return _prepare_query(frame, fragment, statement)


def _bind_value(
    frame: Frame, fragment: Fragment, node: dict[str, Any], target: tuple[int, int], environment: BindEnvironment
) -> Value | None:
    meaning = meaning_of(frame, fragment)
    environment.parameter_types, environment.variables = list(frame.types), meaning
    found = bind_value(node, environment)
    if found is None:
        return None
    bound = found.expression
    type_oid, typmod = target
    rows = bound.type == oids.RECORD or (is_row_type(bound.type) and bound.type != type_oid)
    if type_oid and type_oid != oids.RECORD and not (rows and is_row_type(type_oid)):  # fields are matched by position
        shared = Shared(environment)
        scope = Scope(shared)
        if bound.type != type_oid and has_domains(environment.catalog, type_oid):
            bound = ordered_around(bound, shared, lambda one: in_domains(shared, cast(scope, one, type_oid, typmod), 0))
        else:
            bound = cast(scope, bound, type_oid, typmod)
    is_pure = dependence(bound) is not Dependence.ROW
    function = function_of_parameters(bound) if is_pure else compile_expression(bound, {})
    if found.field_collations and type_oid in (0, oids.RECORD):
        function = partial(_collated_row, function, found.field_collations)
    if frame.body.checked_fields and any(found.field_domains) and type_oid in (0, oids.RECORD):
        function = partial(_row_of_domains, function, found.field_domains)
    needs = environment.needs.listed()
    return Value(
        function, bound.type, meaning.shapes, needs, None, is_pure, found.type_collation, found.domain, meaning.origins
    )


def _collated_row(function: Function, collations: tuple[str, ...], row: Any, context: Any) -> Any:
    return with_collations(function(row, context), collations)


def _row_of_domains(function: Function, domains: tuple[int, ...], row: Any, context: Any) -> Record:
    """Build a row that records which fields passed their domain checks, so that their NULLs are not rechecked."""
    record: Record = function(row, context)
    columns = [
        OutputColumn(ColumnId(at), record.names[at], record.types[at], domain=domain, is_checked=True)
        for at, domain in enumerate(domains)
    ]
    return record.with_values(record, columns)


def with_collations(value: Any, collations: tuple[str, ...]) -> Any:
    """Attach field collations to a row that is about to be assigned, since its type does not carry them."""
    return value.collated(collations) if collations and isinstance(value, Record) else value


def check_volatility(frame: Frame, statement: Statement) -> None:
    """Raises: 0A000 if the frame's function is not volatile and the statement is not read-only."""
    routine = frame.body.routine
    if routine is not None and routine.volatility != "v":
        require_query(statement.node, routine)


def _prepare_query(frame: Frame, fragment: Fragment, statement: Statement) -> Query:
    check_volatility(frame, statement)
    resolver = meaning_of(frame, fragment)
    prepared = frame.host.prepare_parsed(_reporting_domains(frame, statement), frame.types, variables=resolver)
    return Query(prepared, resolver.shapes, statement, resolver.origins, resolver.used)


def _reporting_domains(frame: Frame, statement: Statement) -> Statement:
    """Make a query report its columns' domains, if the body has a variable or result that checks domains."""
    body, select = frame.body, statement.node.get("SelectStmt")
    has_any = any(variable.domain or has_domains(frame.host.catalog, variable.type) for variable in body.variables)
    if select is None or not (body.checked or body.checked_fields or has_any):
        return statement
    return Statement({"SelectStmt": {**select, WITH_DOMAINS: True}}, statement.text, statement.offset, statement.marked)


def domain_of(fragment: Fragment) -> int:
    """The domain of an expression that has just been evaluated; 0 for none."""
    domain: int = fragment.plan.domain
    return domain


async def value_of(frame: Frame, fragment: Fragment, target: tuple[int, int] = ANY_TYPE) -> tuple[Any, int]:
    """Evaluate an expression, and return (value, type).

    The value is cast to `target`, a (type, typmod), unless the expression had to run as a query.
    """
    plan = fragment.plan
    if plan is None or not frame.host.holds(plan.dependencies) or (plan.shapes and not _fits(plan, frame.values)):
        plan = fragment.plan = _prepare_value(frame, fragment, target)
    if type(plan) is Value:
        if plan.needs and frame.host.access is not None:
            frame.host.access.check(plan.needs)
        if plan.is_pure and plan.type == target[0] and not plan.shapes:
            frame.check_ready()
            frame.ready[fragment] = plan.function
        value = plan.function(frame.values if plan.is_pure else (), frame.given)
        if frame.ready and not plan.is_pure:
            frame.check_ready()
        return value, plan.type
    found = await _run(frame, fragment, plan.prepared, tuple(frame.values), 2)
    frame.count = found.count  # as in PostgreSQL, an expression with a query sets ROW_COUNT
    frame.check_ready()
    if len(found.columns) != 1:
        raise QueryError(f"query returned {len(found.columns)} columns", "42601")
    if len(found.rows) > 1:
        raise QueryError("query returned more than one row", "21000")
    column = found.columns[0]
    plan.domain = column.checked_domain
    return with_collations(found.rows[0][0], column.field_collations) if found.rows else None, column.type


async def truth_of(frame: Frame, fragment: Fragment) -> bool:
    """Whether a condition is true."""
    value, _ = await value_of(frame, fragment, (oids.BOOL, -1))
    return value is True


async def rows_of(frame: Frame, source: Fragment | Dynamic, most: int = 0) -> Rows:
    """Run a statement, and return its rows.

    A positive `most` limits a query's rows, and 0 means all of them. With AS_FETCHED they may be produced on demand
    (`Rows.later`), and with ONLY_COUNTED they are only counted.
    """
    if isinstance(source, Dynamic):
        return await _run_dynamic(frame, source, most)
    plan = source.plan
    if plan is None or not frame.host.holds(plan.dependencies) or not _fits(plan, frame.values):
        statement = _single(source) if plan is None else plan.statement
        plan = _prepare_query(frame, source, statement)
        if source.keyed:
            host = frame.host
            plan.prepared = with_row_keys(plan.prepared, host.catalog, host.search_path, host.access, host.prepare_part)
            plan.dependencies.complete = False  # reading the keys depends on the user's privileges
        source.plan = plan
    return await _run(frame, source, plan.prepared, tuple(frame.values), most)


def with_row_keys(
    prepared: Any,
    catalog: CatalogSnapshot,
    search_path: tuple[str, ...],
    access: Access | None,
    prepare: Callable[..., Any],
) -> Any:
    """Re-prepare a cursor's query so that it also returns each row's key, which WHERE CURRENT OF needs.

    Returns `prepared` unchanged if the query is not updatable.
    """
    statement = prepared.parsed()
    query = with_keys(statement.node, catalog, search_path)
    if query is statement.node:
        return prepared
    keys = query["SelectStmt"]["targetList"][len(statement.node["SelectStmt"].get("targetList", ())) :]
    try:
        keyed = prepare(replace(statement, node=query), prepared.parameter_types, prepared.variables, part=str(keys))
        if access is not None:
            access.check(keyed.needs)
    except QueryError:  # the query has aggregates, or the user cannot read the keys
        return prepared
    return keyed


def _single(fragment: Fragment) -> Statement:
    statements = parse(fragment.text)
    if len(statements) != 1:
        raise QueryError("cannot run several statements as one", "42601")
    statement = checked(statements[0])
    marked(statement.node, fragment.definition)
    return statement


async def _run(frame: Frame, fragment: Fragment, prepared: Any, params: Sequence[Any], row_limit: int) -> Rows:
    frame.query = fragment
    try:
        return await collect(frame, prepared, params, row_limit)
    except DatabaseError as error:
        frame.host.routines.locate(error)
        raise
    finally:
        frame.query = None


async def collect(frame: Frame, prepared: Any, params: Sequence[Any], row_limit: int = 0) -> Rows:
    """Run a prepared statement, and collect its rows. `row_limit` is as in `rows_of`."""
    if prepared.kind == "transactionstmt":
        raise QueryError("unsupported transaction command in PL/pgSQL", "0A000")
    only_counted = row_limit == ONLY_COUNTED
    if only_counted or prepared.kind != "select":
        row_limit = 0
    elif row_limit == AS_FETCHED and not (prepared.executable and prepared.executable.has_effects):
        row_limit = 0  # without side effects, reading all rows now makes no difference
    outcome = frame.host.try_run(prepared, params)
    if outcome is not None and outcome.waits:
        outcome = await outcome.wait()
    if outcome is None:
        outcome = await run_undescribed(partial(frame.host.run, wanted=row_limit, declined=True), prepared, params)
    shown = prepared.steps is None or prepared.columns is not None  # otherwise the rows come from a rule's SELECT
    columns = outcome.columns or () if shown else ()
    batches = outcome.batches
    if batches is None or not shown:
        rows = outcome.rows or [] if shown else []
        last = outcome.tag.rsplit(" ", 1)[-1]
        tag = "" if shown and outcome.columns is not None else outcome.tag
        return Rows(columns, rows, int(last) if last.isdigit() else len(rows), tag=tag)
    if row_limit == AS_FETCHED:
        return Rows(columns, [], 0, batches)
    if only_counted:
        count: int = await followed_by(_count(batches), batches.aclose)
        return Rows(columns, [], count)
    if row_limit:
        first: list[Any] = await followed_by(_first_rows(batches, row_limit), batches.aclose)
        return Rows(columns, first[:row_limit], len(first))
    found: Sequence[Any] = await followed_by(gathered(batches, frame.host.account), batches.aclose)
    return Rows(columns, found, len(found))


async def _count(batches: AsyncIterator[list[Any]]) -> int:
    count = 0
    async for batch in batches:
        count += len(batch)
    return count


async def _first_rows(batches: AsyncIterator[list[Any]], row_limit: int) -> list[Any]:
    """Read at least `row_limit` rows, or all of them if there are fewer."""
    found: list[Any] = []
    async for batch in batches:
        found += batch
        if len(found) >= row_limit:
            break
    return found


async def text_of(frame: Frame, dynamic: Dynamic) -> tuple[str, list[Any], list[int]]:
    """Evaluate EXECUTE's (statement, USING values, their types). Raises: 22004 if the statement is NULL."""
    text, _ = await value_of(frame, dynamic.text, (oids.TEXT, -1))
    if text is None:
        raise QueryError("query string argument of EXECUTE is null", "22004")
    given = [await value_of(frame, fragment) for fragment in dynamic.using]
    text = with_escapes(text) if frame.host.settings.backslashes_escape else text
    return text, [value for value, _ in given], [oid for _, oid in given]


def _type_collation(frame: Frame, plan: Value | Query) -> str:
    """The collation of an EXECUTE parameter. It comes only from the type, not from a column or COLLATE."""
    if isinstance(plan, Value):
        return plan.type_collation
    domain = frame.host.catalog.domain_by_id(plan.prepared.columns[0].domain)
    return "" if domain is None else domain.collation


async def _run_dynamic(frame: Frame, dynamic: Dynamic, row_limit: int) -> Rows:
    text, values, types = await text_of(frame, dynamic)
    using = list(zip(values, types, strict=True))
    # Of the body's names, only transition tables are visible. Their rows are passed after the USING values.
    tables = Names()
    for name, (slot, row_type) in dynamic.text.names.all_relations().items():
        tables.relations[name] = len(values), row_type
        values.append(frame.values[slot])
        types.append(oids.RECORD_ARRAY)
    variables = None
    collations = [_type_collation(frame, fragment.plan) for fragment in dynamic.using]
    if tables.relations or any(collations):
        tables.slots = {f"${index + 1}": index for index in range(len(dynamic.using))}
        collations += [""] * len(tables.relations)
        given = [Variable("", oid, collation=name) for oid, name in zip(types, collations, strict=True)]
        variables = VariableResolver(tables, given, {})
    found, fragment = Rows((), [], 0), Fragment(text, tables, dynamic.text.line, is_statement=True)
    statements = parse(text)
    if row_limit == AS_FETCHED and len(statements) > 1:
        raise QueryError("cannot open multi-query plan as cursor", "42P11")
    for statement in statements:
        let_go(found.rows)
        if next(iter(statement.node)) == "TransactionStmt":
            raise QueryError("EXECUTE of transaction commands is not implemented", "0A000")
        check_volatility(frame, statement)
        prepared = frame.host.prepare_part(replace(checked(statement), offset=0), types, variables, part="")
        found = await _run(frame, fragment, prepared, values, row_limit)
    found.using = using
    return found
