"""Binds WHERE CURRENT OF, which finds a cursor's current row by its primary key.

An updatable cursor has extra columns that hold the keys of its tables' rows. `with_keys` adds them to the query.
`CursorKeys` strips them from the rows that the client sees, and remembers the keys of the last row.

Source: PostgreSQL 15, src/backend/executor/execCurrent.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.bind.definitions import INTERNAL, MARK
from shardforge.sql.bind.dispatch import binds
from shardforge.sql.bind.expressions.operators import make_operator
from shardforge.sql.bind.scope import Node, Scope
from shardforge.sql.bind.tree import BoolOp, Call, Const, Expression, OutputColumn
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import identifying_index
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids

_PREFIX: Final = "\0key "
"""The prefix of a key column's name, which cannot be written in SQL. The table's oid follows it."""
_KEY_OF: Final = 1294
"""The pg_proc oid of currtid2(text, tid). That function is reused to fetch one column of the current row's key."""
_SYSTEM: Final = {"ctid": (-1, oids.TID), "tableoid": (-6, oids.OID)}
_GROUPING: Final = ("groupClause", "distinctClause", "havingClause", "valuesLists", "withClause", "larg")


def with_keys(query: Node, catalog: CatalogSnapshot, search_path: Sequence[str]) -> Node:
    """Add the keys of its tables to a cursor's query, if its rows correspond to individual table rows."""
    select = query.get("SelectStmt", {"larg": None})
    if any(clause in select for clause in _GROUPING):
        return query
    sources = list(_tables(select.get("fromClause", [])))
    if len(sources) != 1 and "lockingClause" not in select:
        return query
    aliases: dict[int, list[tuple[str, Table]]] = {}
    for source in sources:
        found = catalog.relation(source.get("schemaname"), source["relname"], search_path)
        alias = source.get("alias", {}).get("aliasname", source["relname"])
        if isinstance(found, Table) and (len(sources) == 1 or _is_locked(alias, select["lockingClause"])):
            aliases.setdefault(found.id, []).append((alias, found))
    targets = []
    for (alias, found), *others in aliases.values():
        if not others:  # a table that occurs twice has no single current row
            for name in _key(found):
                fields = [{"String": {"sval": alias}}, {"String": {"sval": name}}]
                value = {"ColumnRef": {"fields": fields}}
                targets.append({"ResTarget": {"name": f"{_PREFIX}{found.id}", "val": value}})
    return {"SelectStmt": {**select, "targetList": [*select.get("targetList", ()), *targets]}} if targets else query


def _is_locked(alias: str, clauses: list[Node]) -> bool:
    lists = (clause["LockingClause"].get("lockedRels") for clause in clauses)
    return any(named is None or any(one["RangeVar"]["relname"] == alias for one in named) for named in lists)


def _tables(items: list[Node]) -> Iterator[Node]:
    for item in items:
        if "RangeVar" in item:
            yield item["RangeVar"]
        elif "JoinExpr" in item and "alias" not in item["JoinExpr"]:
            yield from _tables([item["JoinExpr"]["larg"], item["JoinExpr"]["rarg"]])


def _key(table: Table) -> list[str]:
    """The columns that identify a row: its primary key, or else `tableoid` and `ctid`."""
    if table.inheritance is not None and table.inheritance.children:  # a child can duplicate its parent's keys
        return ["tableoid", "ctid"]
    names = {column.id: column.name for column in table.columns if not column.hidden}
    parts = [names.get(part.column_id, "") for part in identifying_index(table.indexes).columns]
    return parts if all(parts) else ["tableoid", "ctid"]


class CursorKeys:
    """Hides the key columns of an updatable cursor, and tracks the keys of its current row."""

    __slots__ = ("_count", "_row", "_tables", "columns")

    def __init__(self, columns: tuple[OutputColumn, ...]) -> None:
        self._tables = [int(c.name.removeprefix(_PREFIX)) for c in columns if c.name.startswith(_PREFIX)]
        self._count = len(self._tables)
        self._row: Sequence[Any] | None = None
        self.columns = columns[: len(columns) - self._count]
        """The columns that the cursor's readers see."""

    def __bool__(self) -> bool:
        return bool(self._tables)

    def passed(self, rows: list[Any]) -> list[Any]:
        """Strip the keys from fetched rows, and position the cursor on the last one."""
        if not self._tables:
            return rows
        self._row = rows[-1][-self._count :] if rows else None
        return [row[: -self._count] for row in rows]

    def key_of(self, cursor: str, table: int, place: int, name: str) -> Any:
        """Key column number `place` of the current row. `table` is the table's oid, `name` its name. Raises: 24000."""
        if table not in self._tables:
            raise QueryError(f'cursor "{cursor}" is not a simply updatable scan of table "{name}"', "24000")
        if self._row is None:
            raise QueryError(f'cursor "{cursor}" is not positioned on a row', "24000")
        return self._row[self._tables.index(table) + place]


@binds("CurrentOfExpr")
def _bind_current_of(scope: Scope, node: Node) -> Expression:
    target = scope.namespace[0].item
    table, name, variables = target.table, node["cursor_name"], scope.shared.env.variables
    if table is None:
        raise QueryError("WHERE CURRENT OF on a view is not implemented", "0A000")
    cursor = (variables and variables.find([name], scope.shared.catalog)) or Const(name, oids.TEXT)
    tests = []
    for position, part in enumerate(_key(table)):
        if part in _SYSTEM:
            column = target.system_column(part, *_SYSTEM[part])
        else:
            column = next(column_value for column_value in target.columns if column_value.name == part)
        column_value = scope.use(column, scope, None)
        args = (cursor, Const(table.id, oids.OID), Const(position, oids.INT4), Const(table.name, oids.TEXT))
        key = Call(_KEY_OF, args, column_value.type, column_value.typmod, volatile="s", name="currtid2")
        with scope.shared.within({MARK: INTERNAL}):
            tests.append(make_operator(scope, ["="], column_value, key, None))
    return tests[0] if len(tests) == 1 else BoolOp("and", tuple(tests))
