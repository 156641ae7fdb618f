"""Checks a table's single-row constraints for `cluster verify --constraints`.

One scan covers NOT NULL, generated columns, CHECK, domains and partition bounds. Each of these is called a rule here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.catalog.typenames import chain_of
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import Row, evaluator, scan_rows
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.stale import difference_test
from shardforge.sql.ddl.integrity.findings import Finding, Subject
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.table_changes import Membership
from shardforge.sql.stored.staleness import expressions_of

type Test = Callable[[Row], str]
"""Returns the problem of a row, or "" if it has none."""


class _Rule(NamedTuple):
    kind: str
    name: str
    compile: Callable[[Subject], Test]
    validated: bool = True
    enforced: bool = True
    defined_by: Table | None = None
    """For a partition bound, the ancestor whose partition key the rule evaluates."""


async def check_rows(ddl: Ddl, findings: list[Finding], table: Table) -> None:
    """Test every row against all rules. If a rule raises an error, it is reported and the others continue.

    Each rule runs as the owner of the table that defines it, isolated from settings that other rules change.
    """
    tests: list[tuple[Subject, Table, Test]] = []
    for rule in _rules(ddl, table):
        subject = Subject(ddl, findings, table, rule.kind, rule.name)
        if rule.validated and rule.enforced:
            definer = rule.defined_by or table
            with subject.checking(), ddl.ctx.as_owner(definer):
                tests.append((subject, definer, rule.compile(subject)))
        else:
            subject.note("skipped", "NOT VALID" if rule.enforced else "NOT ENFORCED")
    async with aclosing(scan_rows(ddl, table, ddl.transaction)) as chunks:
        while tests and (chunk := await anext(chunks, None)) is not None:
            for subject, definer, test in tests:
                with subject.checking(), ddl.ctx.as_owner(definer):
                    for key, row in each(chunk):
                        if problem := test(row):
                            subject.broken(problem, subject.row, key, row)
            tests = [(subject, definer, test) for subject, definer, test in tests if not subject.has_failed]


def _rules(ddl: Ddl, table: Table) -> Iterator[_Rule]:
    for column in fields_of(table):
        if column.not_null:
            validated = column.not_null_constraint is None or column.not_null_constraint.validated
            yield _Rule("column", column.name, partial(_not_null, column), validated)
        if expressions_of(column):
            yield _Rule("column", column.name, partial(_generated, column))
    for check in table.checks:
        yield _Rule("check", check.name, partial(_check, check.expression), check.validated, check.enforced)
    if table.query is None:  # outer joins can put NULL in any domain column of a materialized view
        ids = {column.id: tree.ColumnId(column.id) for column in table.columns}
        for attnum, value in ChangePlanner(ddl.catalog).domains(table, ids):
            yield _Rule("column", column_of(table, attnum).name, partial(_domain, value))
    child = table
    for level in ChangePlanner(ddl.catalog).within(table):
        parent = None if child.bound is None else ddl.catalog.table_by_id(child.bound.parent)
        assert parent is not None, "each level has a partitioned table"
        yield _Rule("partition", table.name, partial(_bounds, level), defined_by=parent)
        child = parent


def _not_null(column: Column, subject: Subject) -> Test:
    ddl, table = subject.ddl, subject.table
    value = evaluator(ddl, table, expressions.bind(ddl, table, quote_identifier(column.name)))  # it may be virtual
    return lambda row: "nulls" if value(row) is None else ""


def _generated(column: Column, subject: Subject) -> Test:
    differs = difference_test(subject.ddl, subject.table, column)
    return lambda row: "stale generated values" if differs(row) else ""


def _check(text: str, subject: Subject) -> Test:
    ddl, table = subject.ddl, subject.table
    holds = evaluator(ddl, table, expressions.bind(ddl, table, text))
    return lambda row: "failing rows" if holds(row) is False else ""


def _domain(value: tree.Expression, subject: Subject) -> Test:
    cast = evaluator(subject.ddl, subject.table, walk.rewrite(value, partial(_with_valid_checks, subject)))

    def test(row: Row) -> str:
        try:
            cast(row)
        except QueryError as error:
            if error.sqlstate not in ("23502", "23514") or error.context:  # a function's message may vary by row
                raise
            return error.message
        return ""

    return test


def _with_valid_checks(subject: Subject, node: Any) -> tree.DomainCast | None:
    """Remove the NOT VALID constraints from a cast to a domain."""
    catalog = subject.ddl.catalog
    if not isinstance(node, tree.DomainCast) or (domain := catalog.domain_by_id(node.domain)) is None:
        return None
    checks = [check for part in chain_of(domain, catalog) for check in sorted(part.checks, key=lambda one: one.name)]
    for check in checks:
        if not check.validated:
            subject.note("skipped", f'constraint "{check.name}" of domain {node.shown} is NOT VALID')
    valid = tuple(bound for check, bound in zip(checks, node.checks, strict=True) if check.validated)
    return replace(node, arg=walk.rewrite(node.arg, partial(_with_valid_checks, subject)), checks=valid)


def _bounds(level: Membership, subject: Subject) -> Test:
    key = [evaluator(subject.ddl, subject.table, value) for value in level.key]
    return lambda row: "" if level.map.find([value(row) for value in key]) == level.name else "rows out of bounds"
