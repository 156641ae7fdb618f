"""The table of fields tells the truth: what it declares as read is read, and all else is refused.

The statements of `clauses.sql` run over trees that note which of their fields are asked for by name. Code that copies
or deparses a whole tree asks for none.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest
from postgast import pg_query_pb2

from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.parse import Node, Statement, checked, parse
from shardforge.sql.parse.clauses import SHAPES
from shardforge.sql.parse.fields import READ
from shardforge.sql.parse.without_effect import WITHOUT_EFFECT
from shardforge.sql.session.session import Session
from shardforge.sql.stored.recording import Recording
from tests.inprocess import run_prepared, running_node, session_of
from tests.paths import ROOT

pytestmark = pytest.mark.interpreted

SAMPLES = [
    (line.partition(" -- ")[0], line.partition(" -- ")[2])
    for line in Path(__file__).with_name("clauses.sql").read_text().splitlines()
    if line and not line.startswith("--")
]
DECLARED = {(name, re.split("[:=]", entry)[0]) for name, entries in READ.items() for entry in entries.split()}
DEFAULTS = {
    "p",
    "JS_FORMAT_DEFAULT",
    "JS_ENC_DEFAULT",
    "DROP_RESTRICT",
    "OBJECT_ACCESS_METHOD",
    "ONCOMMIT_NOOP",
    "OVERRIDING_NOT_SET",
    "ACL_TARGET_DEFAULTS",
}
"""What the parser puts into an enum of which the statement says nothing."""
MESSAGES = pg_query_pb2.DESCRIPTOR.message_types_by_name


class Use(NamedTuple):
    """A field of a kind of node, and the field of another in which that node stands."""

    place: str
    kind: str
    field: str


EVERYWHERE_ALIKE = {"A_Const", "A_Expr", "A_Indirection", "Integer", "ParamRef", "String"}
"""Values and expressions, which one function reads wherever they stand."""
UNSEEN_READS = {
    Use("CommonTableExpr.ctequery", "SelectStmt", "all"): "read from a copy",
    Use("A_Expr.lexpr", "FuncCall", "args"): "a CHECK is read from a copy",
    Use("A_Expr.lexpr", "FuncCall", "funcname"): "a CHECK is read from a copy",
    Use("CreateFunctionStmt.returnType", "TypeName", "names"): "read from a copy",
    Use("FunctionParameter.argType", "TypeName", "arrayBounds"): "read from a copy",
    **{
        Use("ExplainStmt.query", "SelectStmt", field): "parsed again from its own text, to share that text's plan"
        for field in ("limitOption", "op", "targetList")
    },
    Use("ObjectWithArgs.objfuncargs", "FunctionParameter", "argType"): "objargs has the same types",
    Use("CompositeTypeStmt.typevar", "RangeVar", "inh"): "the grammar has no ONLY here",
    Use("CreateDomainStmt.constraints", "CONSTR_CHECK", "is_enforced"): "NOT ENFORCED is a node of its own here",
    Use("AlterDomainStmt.def", "CONSTR_CHECK", "is_enforced"): "the grammar has no NOT ENFORCED here",
}


class Noting(dict):
    """A node that notes what it is asked for."""

    def __init__(self, node: Node, place: str, kind: str, asked: set[Use]) -> None:
        super().__init__(node)
        self.place, self.kind, self.asked = place, kind, asked

    def __getitem__(self, field: str) -> Any:
        self.asked.add(Use(self.place, self.kind, field))
        return super().__getitem__(field)

    def __contains__(self, field: Any) -> bool:
        self.asked.add(Use(self.place, self.kind, field))
        return super().__contains__(field)

    def get(self, field: str, default: Any = None) -> Any:
        self.asked.add(Use(self.place, self.kind, field))
        return super().get(field, default)


def noting_like(tree: Any, copy: Any) -> Any:
    """The copy of a tree, whose nodes note what those of the tree would."""
    if isinstance(tree, list):
        return [noting_like(*pair) for pair in zip(tree, copy, strict=True)]
    if not isinstance(tree, dict):
        return copy
    node = copy | {field: noting_like(value, copy[field]) for field, value in tree.items() if field in copy}
    return Noting(node, tree.place, tree.kind, tree.asked) if isinstance(tree, Noting) else node


def nodes(holder: Node, key: str, kind: str, place: str = "") -> Iterator[tuple[Node, str, str, str]]:
    """(holder, key, kind, place) of the node `holder[key]` and of those in it, the innermost first."""
    node = holder[key]
    kind = node.get("contype", kind)
    for field, value in node.items():
        rule, inner = SHAPES[kind][field], place if kind == "List" else f"{kind}.{field}"
        if rule in SHAPES:
            yield from nodes(node, field, rule, inner)
        elif rule == "" and isinstance(value, dict | list):
            for item in value if isinstance(value, list) else [value]:
                for name in item:
                    yield from nodes(item, name, name, inner)
    yield holder, key, kind, place


def nodes_of(statement: Statement) -> list[tuple[Node, str, str, str]]:
    [name] = statement.node
    return list(nodes(statement.node, name, name))


async def outcome_of(session: Session, statement: Statement) -> str:
    """Run a tree: the SQLSTATE of its error, or "" for none."""
    session.begin_statement(statement.text)
    try:
        prepared = session.prepare_parsed(statement)
        if prepared.kind != "copystmt":
            await run_prepared(session, prepared)
        elif (copying := (outcome := await session.run(prepared, ())).copy_in) is not None:
            await copying.finish()
        else:
            assert [piece async for piece in outcome.copy_out.pieces()]
        await session.finish_implicit()
    except DatabaseError as error:
        await session.fail()
        return error.sqlstate
    return ""


@pytest.fixture(scope="module")
def uses() -> tuple[set[Use], set[Use]]:
    """The fields that the samples have with a value of their own, and those that were asked for."""
    given, asked = set[Use](), set[Use]()

    async def main() -> None:
        async with running_node() as node:
            session = session_of(node)
            for text, sqlstate in SAMPLES:
                statement = checked(parse(text)[0])
                for holder, key, kind, place in nodes_of(statement):
                    fields = {field for field, value in holder[key].items() if str(value) not in DEFAULTS}
                    if kind == "RangeVar":
                        fields ^= {"inh"}  # it is ONLY that says something, and then the field is missing
                    given.update(Use(place, kind, field) for field in fields)
                    holder[key] = Noting(holder[key], place, kind, asked)
                assert await outcome_of(session, statement) == sqlstate, text

    own = Recording.own  # a definition is bound as a copy
    with patch.object(Recording, "own", lambda recording, tree: noting_like(tree, own(recording, tree))):
        asyncio.run(main())
    return given, asked


def test_every_field_that_is_declared_as_read_is_read(uses: tuple[set[Use], set[Use]]) -> None:
    given, asked = uses
    assert sorted(DECLARED - {(use.kind, use.field) for use in given & asked}) == []


def test_a_field_is_read_in_every_place_that_has_it(uses: tuple[set[Use], set[Use]]) -> None:
    given, asked = uses
    unread = {use for use in given - asked if (use.kind, use.field) in DECLARED and use.kind not in EVERYWHERE_ALIKE}
    assert unread <= UNSEEN_READS.keys()


def test_a_field_or_a_choice_that_a_newer_parser_adds_is_refused() -> None:
    tried = set()
    for text, _ in SAMPLES:
        [statement] = parse(text)
        for holder, key, kind, place in nodes_of(statement):
            if (kind, place) in tried:
                continue
            tried.add((kind, place))
            node = holder[key]
            choices = [{field: "NEW"} for field in node if isinstance(SHAPES[kind][field], frozenset)]
            for change in {"new": True}, *choices:
                holder[key] = node | change
                with pytest.raises(QueryError, match="is not supported") as refused:
                    checked(statement)
                assert refused.value.sqlstate == "0A000"
            holder[key] = node
    assert {kind for kind, _ in tried} == READ.keys()


def test_the_table_fits_the_parser() -> None:
    free = set()
    for kind, shape in SHAPES.items():
        known = {field.json_name: field for field in MESSAGES[kind if kind in MESSAGES else "Constraint"].fields}
        for name in shape.keys() - {"location", "contype"} - ({"relation"} if kind == "VariableShowStmt" else set()):
            field, rule = known[name], shape[name]
            if field.enum_type is not None and isinstance(rule, frozenset):
                assert rule <= set(field.enum_type.values_by_name), (kind, name)
            elif field.enum_type is not None and rule == "":
                free.add(field.enum_type.name)
            elif field.message_type is not None and rule != "?":
                assert (rule or "Node") == field.message_type.name, (kind, name)
    assert free == {"AlterTableType", "ObjectType", "SQLValueFunctionOp"}


def lists_of_options(statement: Statement) -> list[list[Node]]:
    values = (value for holder, key, _, _ in nodes_of(statement) for value in holder[key].values())
    return [value for value in values if isinstance(value, list) and "DefElem" in value[0]]


async def test_an_option_that_nothing_knows_brings_an_error_or_a_warning() -> None:
    passed, tried = [], 0
    async with running_node() as node:
        session = session_of(node)
        for text, _ in SAMPLES:
            [statement] = parse(text)
            for number in range(len(lists_of_options(statement))):
                changed = deepcopy(statement)
                options = lists_of_options(changed)[number]
                options.append({"DefElem": options[0]["DefElem"] | {"defname": "unknown"}})
                session.notices.clear()
                if not await outcome_of(session, changed) and not session.notices:
                    passed.append(text)
                tried += 1
            await outcome_of(session, statement)
    assert tried > 40
    assert passed == []


def test_the_manual_lists_the_clauses_without_effect() -> None:
    section = (
        (ROOT / "docs/reference/sql.md").read_text().partition("## Clauses without effect")[2].partition("\n## ")[0]
    )
    rows = dict(re.findall(r"^\| (.+?) \| (.+) \|$", section, re.MULTILINE)[1:])
    assert list(rows) == list(WITHOUT_EFFECT)
    for name, clause in WITHOUT_EFFECT.items():
        assert not clause.options or re.findall(r"`(\w+)`", rows[name]) == clause.options.split(), name
