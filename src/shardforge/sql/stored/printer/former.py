"""Writes definitions in the form of release 0.5.0, until the cluster's version allows their bindings.

That form is text alone, which is bound by its names. So it is printed with all schemas and casts, as for a dump.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.definitions import definition_of, relations_read
from shardforge.sql.catalog.descriptors import Routine, Table, View
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.stored.printer import BoundNode, bound_query, printing_environment, rule_part
from shardforge.sql.stored.printer.selects import query_text
from shardforge.sql.stored.printer.state import Printer, Style, finished
from shardforge.sql.stored.routines import source_of
from shardforge.sql.stored.shown import Reader

_STYLE: Final = Style(width=-1, for_storage=True)


def former_query(reader: Reader, view: View) -> View:
    """A view or the query of a policy."""
    p, node = bound_query(reader, view, _STYLE)
    return replace(
        view,
        query=finished(query_text(p, node)),
        bindings=None,
        former_names=(),
        depends_on_columns=tuple(pair for pair in view.depends_on_columns if reader.catalog.table_by_id(pair[0])),
    )


def of_policy(query: View) -> View:
    """The query of a policy in either form. That release looks for its functions among its types."""
    if query.bindings is not None:
        return query
    return replace(query, depends_on_types=query.depends_on_types + query.depends_on_routines, depends_on_routines=())


def former_rule(reader: Reader, relation: Table | View, rule: Rule) -> Rule:
    """A rule. That release lends the owner's rights on all relations that it depends on."""

    def text(part: str, *, is_condition: bool = False) -> str:
        return finished(rule_part(reader, relation, rule, part, _STYLE, is_condition=is_condition))

    return replace(
        rule,
        condition=rule.condition and text(rule.condition, is_condition=True),
        actions=tuple(map(text, rule.actions)),
        bindings=None,
        depends_on=tuple(oid for oid in rule.depends_on if oid in relations_read(rule)),
    )


def former_body(reader: Reader, routine: Routine, bound: Callable[[BindEnvironment], Iterable[BoundNode]]) -> Routine:
    """A routine. Its parameters get numbers, which no column can hide."""
    texts = []
    for node, env in bound(printing_environment(reader)):
        p = Printer(reader, env, _STYLE, definition_of(*node.values()), stored=False)
        p.parameters = [""] * len(routine.parameters)
        texts.append(finished(query_text(p, node, named=False)).strip())
    return replace(routine, source=source_of(routine, texts), bindings=None)
