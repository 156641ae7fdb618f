"""Implements EXPLAIN and EXPLAIN ANALYZE.

The explained statement is looked up in the plan cache under its own text, and gets the plan for its values, as if the
client had sent it. Its literals are then parameters of a shared plan, so their values are printed in their place.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from shardforge.errors import QueryError, serialization_failure
from shardforge.sql.bind.tree import ColumnId, OutputColumn
from shardforge.sql.catalog.expressions.former import visible_names
from shardforge.sql.ddl.tables.storage_options import option_text
from shardforge.sql.parse import Statement, parse
from shardforge.sql.parse.lexemes import lexemes
from shardforge.sql.parse.options import flag
from shardforge.sql.parse.without_effect import ignored_options
from shardforge.sql.plan.explain import Audience
from shardforge.sql.session.commands.examples import innermost
from shardforge.sql.session.commands.explain_formats import FORMATS, NOTHING, UTILITY, without_costs
from shardforge.sql.session.commands.prepared_sql import executed, written_types
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.lookup import Request
from shardforge.sql.session.preparing.shared_plans import prepare_shared
from shardforge.sql.session.preparing.statements import is_planned
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.admission import Replanner, admit, require_recent_catalog
from shardforge.sql.types.oids import TEXT
from shardforge.telemetry.statement_metrics import Example

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

Node = dict[str, Any]
_KNOWN = {"analyze", "costs", "format", "generic_plan"} | ignored_options("EXPLAIN")
_OPTION_VALUES = {"format": ("text", *FORMATS), "serialize": ("text", "binary", "none", "off")}
"""The allowed values of the non-boolean options."""


def _options(node: Node) -> dict[str, Any]:
    options: dict[str, Any] = {"format": "text", "serialize": "none"}
    for item in node.get("options", []):
        name, argument = item["DefElem"]["defname"], item["DefElem"].get("arg")
        if name not in _KNOWN:
            raise QueryError(f'unrecognized EXPLAIN option "{name}"', "42601")
        options[name] = _word(name, argument) if name in _OPTION_VALUES else flag(name, argument)
    if options["serialize"] in ("text", "binary") and not options.get("analyze"):
        raise QueryError("EXPLAIN option SERIALIZE requires ANALYZE", "22023")
    return options


def _word(name: str, argument: Node | None) -> str:
    word = "text" if name == "serialize" and argument is None else option_text(argument).lower()
    if word not in _OPTION_VALUES[name]:
        raise QueryError(f'unrecognized value for EXPLAIN option "{name}": "{word}"', "22023")
    return word


def columns_of(node: Node) -> tuple[OutputColumn, ...]:
    """Return the single result column. Raises: 22023 for an invalid option value, 42601 for an unknown option."""
    form = _options(node)["format"]
    oid = TEXT if form == "text" else FORMATS[form][0]
    return (OutputColumn(ColumnId(-1), "QUERY PLAN", oid),)


def is_generic_explain(prepared: Prepared) -> bool:
    """Whether a statement is EXPLAIN (GENERIC_PLAN), whose parameters need no values."""
    return prepared.kind == "explainstmt" and bool(_options(prepared.node["ExplainStmt"]).get("generic_plan"))


async def run(session: SessionState, node: Node, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Return a statement's plan as lines. With ANALYZE, run the statement and include each node's actual counts."""
    columns, options = columns_of(node), _options(node)
    await require_recent_catalog(session)
    target = _explained(session, prepared, node)
    has_values = len(params) >= len(target.parameter_types)
    inner, values = _planned(session, target, params if has_values else None)
    analyzes = options.get("analyze", False)
    is_unbound = options.get("generic_plan", False) and not has_values
    if analyzes and is_unbound:
        raise QueryError("EXPLAIN options ANALYZE and GENERIC_PLAN cannot be used together", "22023")
    session.check_privileges(inner)
    if inner.has_plan:  # estimates reveal information about the rows, even without ANALYZE
        await session.audit_use(inner.kind, inner.needs)
    inner = session.runner.for_values(inner, values)
    audience = Audience(session.catalog, values=values if prepared.variables is None else None)
    if inner.steps is not None:
        lines = _explain_steps(session, inner, values, audience)
        if analyzes:
            lines.append(await _timed(session, target, params))
    elif inner.executable is None:
        lines = [UTILITY]
    elif analyzes and (target.kind == "createtableasstmt" or "intoClause" in target.node.get("SelectStmt", ())):
        lines = [*inner.executable.plan.explain(audience), await _timed(session, target, params)]
    elif analyzes:
        lines = await _analyze(session, inner, values or (), audience)
    elif values is None:
        inner.executable.check(None)
        lines = inner.executable.explain(audience)
    else:
        inner.executable.check(values)
        context = session.context()
        context.transaction = session.transaction()
        lines = inner.executable.explain(audience) + inner.executable.explain_columnar(context, values)
    lines = [visible_names(line, session.catalog, session.search_path) for line in lines]
    form = options["format"]
    if form != "text":
        return Outcome("EXPLAIN", columns, rows=[(FORMATS[form][1](lines),)])
    if not options.get("costs", True):
        lines = [without_costs(line) for line in lines]
    return Outcome("EXPLAIN", columns, rows=[(line,) for line in lines])


def plan_of_example(session: SessionState, example: Example, audience: Audience) -> list[str]:
    """Return the plan that a statement would get now, without running it. Raises DatabaseError."""
    statement = parse(example.text, with_literal_rows=True)[0]
    named = statement.node.get("PrepareStmt")
    types = example.parameter_types if named is None else written_types(session, named, example.text)
    if not _uses_plan_cache(statement.node):
        statement = replace(statement, node=innermost(statement.node))
        prepared = session.runner.prepare_parsed(statement, types)
    else:
        prepared = _as_sent(session, statement, types)
    prepared, values = _planned(session, prepared, None if prepared.parameter_types else ())
    session.check_privileges(prepared)
    lines = _explain_prepared(session, prepared, values, audience._replace(values=values))
    return [visible_names(line, session.catalog, session.search_path) for line in lines]


def _uses_plan_cache(node: Node) -> bool:
    return is_planned(node) or "DeclareCursorStmt" in node


def _as_sent(session: SessionState, statement: Statement, types: tuple[int, ...]) -> Prepared:
    """Prepare a statement, or the query of a DECLARE, as it is prepared when a client sends its text."""
    declared = statement.node.get("DeclareCursorStmt")
    if declared is None:
        return prepare_shared(session, Request(statement.text, types), lambda: statement)
    return session.runner.prepare_part(replace(statement, node=declared["query"]), types, part="query")


def _explained(session: SessionState, explain: Prepared, node: Node) -> Prepared:
    """Prepare the statement that follows EXPLAIN and its options."""
    if explain.variables is not None or not _uses_plan_cache(node["query"]):
        return _prepared(session, explain, node["query"])
    start = _end_of_options(explain.text, has_options="options" in node)
    try:
        statement = parse(explain.text[start:], with_literal_rows=True)[0]
        found = _as_sent(session, statement, explain.declared_types)
        is_same = found.parameter_types == explain.parameter_types  # the values were decoded by the latter
        return found if is_same else _as_sent(session, statement, explain.described_types)
    except QueryError as error:
        if error.position:
            error.position += start
        raise


def _end_of_options(text: str, *, has_options: bool) -> int:
    """Return the offset of the statement in the text of an EXPLAIN."""
    in_list = False
    for kind, start, end, _ in lexemes(text):
        word = text[start:end].lower()
        if in_list:
            in_list = word != ")"
        elif word == "(" and has_options:
            in_list, has_options = True, False
        elif word in ("analyze", "analyse", "verbose"):
            has_options = False  # a parenthesis now starts the query
        elif kind != "comment" and word not in ("explain", ";"):
            return start
    raise AssertionError("EXPLAIN is followed by a statement")


def _prepared(session: SessionState, outer: Prepared, node: Node) -> Prepared:
    """Prepare a statement that is nested in `outer`, without the plan cache."""
    statement = replace(outer.statement, node=node)
    return session.runner.prepare_parsed(statement, outer.parameter_types, variables=outer.variables)


def _planned(
    session: SessionState, prepared: Prepared, params: Sequence[Any] | None
) -> tuple[Prepared, Sequence[Any] | None]:
    """Return the statement whose plan is shown, and the plan's arguments if they are known.

    Some statements only wrap a query.
    """
    ((name, node),) = prepared.node.items()
    if name == "ExecuteStmt":
        prepared, params = executed(session, node, prepared.text)
    elif name in ("DeclareCursorStmt", "CreateTableAsStmt"):
        return _planned(session, _prepared(session, prepared, node["query"]), params)
    elif "intoClause" in node:
        query = {key: value for key, value in node.items() if key != "intoClause"}
        prepared = _prepared(session, prepared, {name: query})
    if params is not None:
        return prepared, prepared.arguments(params)
    # A plan that takes lists as arrays numbers its parameters differently from the text.
    return prepared if prepared.gathered is None else session.runner.prepare_again(prepared), None


def _explain_prepared(
    session: SessionState, prepared: Prepared, values: Sequence[Any] | None, audience: Audience
) -> list[str]:
    found = session.runner.for_values(prepared, values)
    if found.executable is not None:
        return found.executable.explain(audience)
    return _explain_steps(session, found, values, audience) if found.steps is not None else [UTILITY]


def _explain_steps(
    session: SessionState, prepared: Prepared, values: Sequence[Any] | None, audience: Audience
) -> list[str]:
    """Return the plans of the statements that rules have rewritten a statement into."""
    lines: list[str] = []
    for step in prepared.steps or ():
        lines += ["", *_explain_prepared(session, step.prepared, values, audience)]
    return lines[1:] or [NOTHING]


async def _analyze(session: SessionState, inner: Prepared, params: Sequence[Any], audience: Audience) -> list[str]:
    assert inner.executable is not None, "checked by the caller"
    context = session.context()
    inner = await admit(session, inner, context)
    executable = inner.executable
    if executable is None:  # a rule was created concurrently
        raise serialization_failure(cause="change of a definition")
    start_ns = session.instance.clock.monotonic_ns()
    planning = Replanner(session, inner, executable) if session.stale is None else None
    lines = await executable.analyze(context, params, planning, audience._replace(catalog=session.catalog))
    return [*lines, _time_since(session, start_ns)]


async def _timed(session: SessionState, target: Prepared, params: Sequence[Any]) -> str:
    """Run and time a statement that consists of several plans, and so has no per-node counts."""
    start_ns = session.instance.clock.monotonic_ns()
    await session.runner.run(target, params)
    return _time_since(session, start_ns)


def _time_since(session: SessionState, start_ns: int) -> str:
    return f"Execution Time: {(session.instance.clock.monotonic_ns() - start_ns) / 1e6:.3f} ms"
