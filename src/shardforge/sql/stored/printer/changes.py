"""Prints INSERT, UPDATE, DELETE, MERGE and NOTIFY, as they occur in rule actions and routine bodies.

Source: PostgreSQL 15, src/backend/utils/adt/ruleutils.c (get_insert_query_def and similar functions).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.errors import unsupported
from shardforge.sql.bind.definitions import BARE_SELECT
from shardforge.sql.bind.dml.current_names import with_current_names
from shardforge.sql.bind.expressions.literals import collation_of
from shardforge.sql.bind.scope import Node
from shardforge.sql.bind.typenames import strings
from shardforge.sql.catalog.object_names import collation_name
from shardforge.sql.catalog.quoting import quote_identifier
from shardforge.sql.stored.printer.scalars import member_term, members, subscripts
from shardforge.sql.stored.printer.selects import (
    condition_text,
    from_text,
    lead,
    names_text,
    outputs_of,
    outputs_text,
    query_text,
    relation_text,
    row_texts,
    statement,
    unprinted_outputs,
    values_text,
)
from shardforge.sql.stored.printer.state import HALF_STEP, STEP, Printer, prints, quoted
from shardforge.sql.stored.printer.terms import Kind, Term

_OVERRIDING: Final = {
    "OVERRIDING_SYSTEM_VALUE": "OVERRIDING SYSTEM VALUE ",
    "OVERRIDING_USER_VALUE": "OVERRIDING USER VALUE ",
}


def change_text(p: Printer, kind: str, node: Node, *, named: bool) -> str:
    """Print a statement other than a query. Raises: 0A000 if it cannot be printed."""
    if kind == "NotifyStmt":
        payload = f", {quoted(node['payload'])}" if "payload" in node else ""
        return f"{p.line(inward=1)}NOTIFY {quote_identifier(node['conditionname'])}{payload}"
    if kind not in ("InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt"):
        raise unsupported(f"printing {kind}")
    node = with_current_names(p.reader.catalog, (), node)
    relation, alias = p.meanings.relations[id(node["relation"])], node["relation"].get("alias", {}).get("aliasname")
    written = alias or node["relation"]["relname"]
    rows = [(written, alias or relation.name), *([("excluded", "excluded")] if "onConflictClause" in node else [])]
    items: list[Node] = node.get("fromClause") or node.get("usingClause") or []
    items = [node["sourceRelation"]] if kind == "MergeStmt" else items
    with statement(p, node, items, rows) as (level, text), p.indented(STEP):
        target, name = relation_text(p, node["relation"]), level.rows[written]
        if alias is not None or name != relation.name:
            target += f"{' AS' * (kind == 'InsertStmt')} {quote_identifier(name)}"
        text += lead(p)
        columns = [column.name for column in relation.columns if not column.dropped and not column.hidden]
        if kind == "MergeStmt":
            text += f"MERGE INTO {target}{from_text(p, ' USING ', items)}"
            text += condition_text(p, node, "joinCondition", " ON ", 2)
            clauses = [item["MergeWhenClause"] for item in node["mergeWhenClauses"]]
            kinds = [clause["matchKind"].removeprefix("MERGE_WHEN_").replace("_", " ") for clause in clauses]
            implied = "" if "NOT MATCHED BY SOURCE" in kinds else " BY TARGET"
            for clause, words in zip(clauses, kinds, strict=True):
                text += _when(p, clause, words.removesuffix(implied), columns)
        elif kind == "InsertStmt":
            text += f"INSERT INTO {target} {_inserted(p, node, columns)}{_conflict(p, node.get('onConflictClause'))}"
        elif kind == "UpdateStmt":
            text += f"UPDATE {target} SET {_assignments(p, node['targetList'])}{from_text(p, ' FROM ', items)}"
        else:
            text += f"DELETE FROM {target}{from_text(p, ' USING ', items)}"
        text += condition_text(p, node)
        if "returningClause" in node:
            outputs = outputs_of(p, node["returningClause"]["exprs"])
            text += outputs_text(p, p.clause(" RETURNING", 1) + _aliases(node["returningClause"]), outputs, named=named)
        return text


def _aliases(clause: Node) -> str:
    """The WITH of a RETURNING."""
    given = {item["ReturningOption"]["option"]: item["ReturningOption"]["value"] for item in clause.get("options", [])}
    names = {side: given.get(f"RETURNING_OPTION_{side}", side.lower()) for side in ("OLD", "NEW")}
    texts = [f"{side} AS {quote_identifier(name)}" for side, name in names.items() if name != side.lower()]
    return f" WITH ({', '.join(texts)})" if texts else ""


@prints("MergeSupportFunc")
def _merge_action(p: Printer, node: Node) -> Term:
    return Term("MERGE_ACTION()", Kind.CLOSED)


def _when(p: Printer, clause: Node, kind: str, columns: Sequence[str]) -> str:
    """A WHEN clause of MERGE."""
    text = p.clause(" WHEN ", 2) + kind
    text += condition_text(p, clause, "condition", " AND ", 3) + p.clause(" THEN ", 3)
    command = clause["commandType"].removeprefix("CMD_")
    if command == "UPDATE":
        return f"{text}UPDATE SET {_assignments(p, clause['targetList'])}"
    if command != "INSERT":
        return text + ("DO NOTHING" if command == "NOTHING" else command)
    if "values" not in clause:
        return f"{text}INSERT DEFAULT VALUES"
    values = row_texts(p, {"List": {"items": clause["values"]}})
    names = [_assignment_target(p, item["ResTarget"]) for item in clause.get("targetList", [])]
    text += f"INSERT ({', '.join(names) or names_text(columns[: len(values)])}) "
    text += _OVERRIDING.get(clause.get("override", ""), "")
    return f"{text}{p.clause(' VALUES (', HALF_STEP)}{', '.join(values)})"


def _assignment_target(p: Printer, target: Node) -> str:
    """A column that is assigned to, or a part of one."""
    text = quote_identifier(target["name"])
    for step in target.get("indirection", []):
        text += (
            f".{quote_identifier(step['String']['sval'])}" if "String" in step else subscripts(p, [step["A_Indices"]])
        )
    return text


def _inserted(p: Printer, node: Node, columns: Sequence[str]) -> str:
    """The columns of an INSERT and the source of its rows."""
    select = node.get("selectStmt", {}).get("SelectStmt")
    if select is None:
        return "DEFAULT VALUES"
    lists = select.get("valuesLists", []) if select.keys() <= BARE_SELECT | {"valuesLists"} else []
    if len(lists) == 1:
        source = f"{p.clause('VALUES (', 2)}{', '.join(row_texts(p, lists[0]))})"
    else:
        source = values_text(p, lists) if lists else query_text(p, node["selectStmt"], named=False)
    names = [_assignment_target(p, item["ResTarget"]) for item in node.get("cols", [])]
    names = names or [quote_identifier(name) for name in columns[: len(unprinted_outputs(p, select))]]
    return (f"({', '.join(names)}) " if names else "") + _OVERRIDING.get(node.get("override", ""), "") + source


def _assignments(p: Printer, items: Sequence[Node]) -> str:
    texts: list[str] = []
    group_columns: list[str] = []
    query = ""
    for target in (item["ResTarget"] for item in items):
        name, multi_assign = _assignment_target(p, target), target["val"].get("MultiAssignRef")
        if multi_assign is None:
            texts.append(f"{name} = {_value(p, target['val'])}")
        elif "RowExpr" in multi_assign["source"]:
            member = list(members(p, multi_assign["source"]["RowExpr"]["args"]))[multi_assign["colno"] - 1]
            texts.append(f"{name} = {member_term(p, member, shown=False).text}")
        else:
            if multi_assign["colno"] == 1:  # each column has a copy of the subquery, but only the first is bound
                group_columns, query = [], query_text(p, multi_assign["source"]["SubLink"]["subselect"], named=False)
            group_columns.append(name)
            if multi_assign["colno"] == multi_assign["ncolumns"]:
                texts.append(f"({', '.join(group_columns)}) = ({query})")
    return ", ".join(texts)


def _value(p: Printer, node: Node) -> str:
    return (p.term(node) if "SetToDefault" in node else p.hidden(node)).text


def _conflict(p: Printer, node: Node | None) -> str:
    if node is None:
        return ""
    text, infer = " ON CONFLICT", node.get("infer", {})
    if "conname" in infer:
        text += f" ON CONSTRAINT {quote_identifier(infer['conname'])}"
    elif infer:
        with p.qualifying(False):
            text += f"({', '.join(_arbiter(p, item['IndexElem']) for item in infer['indexElems'])})"
            text += condition_text(p, infer)
    if node.get("action") != "ONCONFLICT_UPDATE":
        return text + " DO NOTHING"
    return f"{text} DO UPDATE SET {_assignments(p, node['targetList'])}{condition_text(p, node)}"


def _arbiter(p: Printer, node: Node) -> str:
    if "name" in node:
        text = quote_identifier(node["name"])
    else:
        term = p.term(node["expr"])
        is_bare = term.kind is Kind.COLUMN or (term.kind is Kind.CALL and "FuncCall" in node["expr"])
        text = term.text if is_bare else f"({term.text})"
    if "collation" in node:
        stored_collation = collation_of(p.writer_scope.shared, {"collname": node["collation"]}, None)
        text += f" COLLATE {collation_name(p.reader.catalog, stored_collation, p.reader.search_path)}"
    if "opclass" in node:
        text += " " + ".".join(quote_identifier(name) for name in strings(node["opclass"]) if name != "pg_catalog")
    return text
