"""What is kept as SQL text means, read again, what it meant: random expressions and queries, written and parsed."""

from __future__ import annotations

import dataclasses
import re
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from shardforge.errors import QueryError
from shardforge.sql.bind import bind_table_expression
from shardforge.sql.bind.tree import BoolOp, Const, LengthCoercion
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.parse import deparse_expression, deparse_statement, parse, parse_expression
from shardforge.sql.stored.expressions import NewExpression
from shardforge.sql.stored.former.conversion import converted
from shardforge.sql.stored.former.writer import former_text
from shardforge.sql.stored.printer import Style, expression_text
from shardforge.sql.stored.shown import Reader
from shardforge.sql.types.base import STORED_TEXT
from tests.bind_catalog import catalog_of, environment
from tests.property.typed_expressions import COLUMNS, typed_expressions

_LEAVES = ("a", "b", "t.c", "1", "-1", "-2.5", "'x'", "NULL", "true", "now()", "$1", "CURRENT_DATE", "(SELECT 1)")
_OPERATORS = ("OR", "AND", "=", "<", ">=", "<>", "||", "@>", "->", "+", "-", "*", "/", "%", "^", "~", "!~", "#>>")
_FORMS = (
    *(f"{{0}} {operator} {{1}}" for operator in _OPERATORS),
    *(f"{{0}} {word} {{1}}" for word in ("LIKE", "NOT LIKE", "ILIKE", "SIMILAR TO", "AT TIME ZONE")),
    *(f"{{0}} IS {word}" for word in ("NULL", "NOT NULL", "TRUE", "NOT FALSE", "UNKNOWN", "NFC NORMALIZED")),
    *(f"{word} {{0}}" for word in ("NOT", "-", "+", "~", "@")),
    "{0} IS DISTINCT FROM {1}",
    "{0} IS NOT DISTINCT FROM {1}",
    "{0} LIKE {1} ESCAPE {2}",
    "{0} BETWEEN {1} AND {2}",
    "{0} NOT BETWEEN SYMMETRIC {1} AND {2}",
    "{0} IN ({1}, {2})",
    "{0} NOT IN ({1})",
    "{0} IN (SELECT {1})",
    "{0} = ANY ({1})",
    "{0} < ALL (SELECT {1})",
    "{0} OPERATOR(pg_catalog.+) {1}",
    "{0}::integer",
    "CAST({0} AS numeric(4, 2)[])",
    '{0} COLLATE "C"',
    "{0}[1]",
    "{0}[1:{1}]",
    "{0}.field",
    "(ARRAY[{0}, {1}])[2]",
    "ROW({0}, {1}) = ({1}, {2})",
    "({0}, {1}) OVERLAPS ({1}, {2})",
    "CASE {0} WHEN {1} THEN {2} END",
    "CASE WHEN {0} THEN {1} ELSE {2} END",
    "COALESCE({0}, {1})",
    "NULLIF({0}, {1})",
    "GREATEST({0}, {1})",
    "f({0}, VARIADIC {1})",
    "f(x => {0})",
    "count(DISTINCT {0} ORDER BY {1}) FILTER (WHERE {2})",
    "sum({0}) OVER (PARTITION BY {1} ORDER BY {2} ROWS {2} PRECEDING)",
    "position({0} IN {1})",
    "overlay({0} PLACING {1} FROM {2})",
    "substring({0} FROM {1} FOR {2})",
    "trim(BOTH {0} FROM {1})",
    "EXTRACT(year FROM {0})",
    "EXISTS (SELECT {0} WHERE {1})",
    "ARRAY(SELECT {0} ORDER BY {1})",
)


def _combined(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    def fill(form: str, parts: tuple[str, str, str]) -> str:
        return form.format(*(f"({part})" for part in parts))

    return st.builds(fill, st.sampled_from(_FORMS), st.tuples(inner, inner, inner))


EXPRESSIONS = st.recursive(st.sampled_from(_LEAVES), _combined, max_leaves=12)
"""Expressions with a pair of brackets around every operand."""


def without_places(node: Any) -> Any:
    """A parse tree without the places in its text."""
    if isinstance(node, list):
        return [without_places(item) for item in node]
    if not isinstance(node, dict):
        return node
    return {
        key: without_places(value)
        for key, value in node.items()
        if not key.endswith(("location", "list_start", "list_end"))
    }


@given(EXPRESSIONS)
def test_an_expression_written_back_is_the_same_tree(text):
    tree = parse_expression(text)
    written = deparse_expression(tree)
    assert without_places(parse_expression(written)) == without_places(tree), written


_SELECTS = (
    "SELECT {e}",
    "SELECT {e} AS x, * FROM t WHERE {f}",
    "SELECT DISTINCT ON ({e}) t.* FROM t AS t(a, b) ORDER BY {e} DESC NULLS FIRST, {f} USING <",
    "SELECT a FROM t JOIN (u LEFT JOIN v ON {e}) ON {f}",
    "SELECT a FROM (t CROSS JOIN u) AS x JOIN v USING (a) AS y, LATERAL ({q}) AS z",
    "SELECT a FROM t NATURAL FULL JOIN u, ROWS FROM (f({e}), g() AS (a int)) WITH ORDINALITY",
    "SELECT a FROM t GROUP BY {e}, ROLLUP (a, (b, c)), GROUPING SETS ((), CUBE (a), ({f})) HAVING {f}",
    "SELECT a FROM t ORDER BY a LIMIT {e} OFFSET {f}",
    "SELECT a FROM t ORDER BY a FETCH FIRST ({e}) ROWS WITH TIES",
    "SELECT a, sum(b) OVER w FROM t WINDOW w AS (PARTITION BY {e} ORDER BY {f} RANGE BETWEEN {e} PRECEDING"
    " AND CURRENT ROW EXCLUDE TIES)",
    "WITH RECURSIVE x(a) AS MATERIALIZED ({q}), y AS ({r}) SELECT {e} FROM x, y",
    "VALUES ({e}, {f}), (1, 2)",
    "({q}) UNION ({r})",
    "({q}) UNION ALL ({r})",
    "({q}) INTERSECT ({r})",
    "({q}) EXCEPT ({r}) ORDER BY 1 LIMIT 2",
    "SELECT a FROM t TABLESAMPLE bernoulli ({e}) REPEATABLE (1) FOR UPDATE OF t SKIP LOCKED",
)


def _query(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    small = st.sampled_from(("a OR b", "a = b", "NOT a", "1", "-1", "a || b", "(a, b)"))
    return st.builds(
        lambda form, e, f, q, r: form.format(e=e, f=f, q=q, r=r), st.sampled_from(_SELECTS), small, small, inner, inner
    )


QUERIES = st.recursive(st.just("SELECT 1"), _query, max_leaves=8)


@given(QUERIES)
def test_a_query_written_back_is_the_same_tree(text):
    tree = parse(text)[0].node
    written = deparse_statement(tree)
    assert without_places(parse(written)[0].node) == without_places(tree), written


CATALOG = catalog_of(f"CREATE TABLE t ({COLUMNS})")
TABLE = CATALOG.table(None, "t", ("public",))
READER = Reader(CATALOG, ("public",), STORED_TEXT)
NAMES = {column.id: column.name for column in TABLE.columns}


def grouped(value: Any) -> Any:
    """A bound tree in which some things that mean the same are the same.

    `a AND (b AND c)` is `a AND b AND c`: PostgreSQL's pretty form leaves out such brackets.
    """
    if type(value) is tuple:  # an interval is a named tuple, and has to stay one
        return tuple(grouped(item) for item in value)
    if not dataclasses.is_dataclass(value):
        return value
    made = type(value)(*(grouped(getattr(value, field.name)) for field in dataclasses.fields(value)))
    if isinstance(made, BoolOp):
        parts = [p.args if isinstance(p, BoolOp) and p.op == made.op != "not" else (p,) for p in made.args]
        return BoolOp(made.op, tuple(part for inner in parts for part in inner))
    if isinstance(made, LengthCoercion) and isinstance(made.arg, Const):  # a literal with its length is one constant
        try:
            return Const(compile_expression(made, {})((), None), made.type, made.typmod)
        except QueryError as error:  # it does not fit, and must fail in the same way when it is read again
            return Const(error.sqlstate, made.type, made.typmod)
    return made


def as_written(text: str) -> Any:
    return bind_table_expression(
        text, TABLE, dataclasses.replace(environment(CATALOG, ""), keep_conversions=True), as_text=True
    )


@pytest.mark.parametrize("pretty", [False, True])
@given(text=typed_expressions())
@example(text="(3000000000)::numeric(6,1)")
def test_the_former_spelling_is_bound_to_the_same_tree(text, pretty):
    bound = bind_table_expression(parse_expression(text), TABLE, environment(CATALOG, text))

    def text_of(expression):
        stored = former_text(expression, NAMES)
        return expression_text(READER, stored, ExpressionContext(TABLE), Style(pretty)) if pretty else stored

    written = text_of(bound)
    again = as_written(written)
    if re.search(r"ARRAY\[.*\]\)?::", written):
        # Here, as in PostgreSQL, the cast goes to the elements when the text is read: from then on it stays the same.
        written = text_of(again)
        bound, again = again, as_written(written)
    assert grouped(again) == grouped(bound), written


@given(text=typed_expressions())
def test_an_expression_keeps_its_tree_when_it_is_stored_or_converted(text):
    env, new = environment(CATALOG, text), NewExpression(parse_expression(text), ExpressionContext(TABLE))
    written = bind_table_expression(new.node, TABLE, dataclasses.replace(env, keep_conversions=True), as_text=True)
    bound = bind_table_expression(parse_expression(text), TABLE, env)
    assert bind_table_expression(new.stored(CATALOG, written), TABLE, env) == bound
    former = former_text(written, NAMES)
    again = converted(env, ExpressionContext(TABLE), former)
    assert bind_table_expression(again, TABLE, env) == bind_table_expression(former, TABLE, env)
