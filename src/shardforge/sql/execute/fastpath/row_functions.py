"""Generates a Python function for each plan that updates or inserts one row.

An UPDATE decodes only the columns that it uses, and patches the stored row. For `SET n = n + $2 RETURNING name`:

    row = read(key, stored)                     # n and name
    row = (row[0] + params[1],) + row           # with tests for NULL and overflow
    patched = patch(stored, row)
    return patched, None, (row[2],)
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.bind.walk import references
from shardforge.sql.execute.expressions import layout_of
from shardforge.sql.execute.generated.expressions import ExpressionWriter
from shardforge.sql.execute.generated.source import Generated, Source
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.plan import nodes
from shardforge.storage.rows.rowcodec import picker

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Target


def update_function(
    statement: tree.Update, scan: nodes.TableScan, target: Target, kept: frozenset[int], *, has_entries: bool
) -> Generated:
    """Generate a function that returns (patched row, index entry writes, RETURNING row).

    The generated function returns None if the statement must use the general path instead. That includes a new value in
    one of the assigned columns `kept`.
    """
    assigned, values = zip(*statement.assignments, strict=True) if statement.assignments else ((), ())
    writer, rules = target.writer, target.rules.of_update(target.affected(frozenset(assigned)).named)
    returned = () if statement.returning is None else statement.returning_expressions
    is_whole = has_entries or rules.looks_at_values
    used = references(values) | references(returned) | {statement.old[attnum] for attnum in kept}
    unassigned = set(writer.attnums).difference(assigned)
    used.update([statement.old[attnum] for attnum in unassigned if statement.row.get(attnum) in used])
    read = {
        column: attnum for column, attnum in zip(scan.columns, scan.attnums, strict=True) if is_whole or column in used
    }

    source = Source("def run(plan, store, key, stored, params, ctx):")
    name = source.name_of
    source.add(f"row = {name(RowReader(scan.table, list(read.values())).row)}(key, stored)" if read else "row = ()")
    source.add(f"row = {ExpressionWriter(source, layout_of(tuple(read))).row(values)} + row", "writes = None")
    layout = {column: offset for offset, column in enumerate(read, len(values))}
    old = {attnum: layout[statement.old[attnum]] for attnum in writer.attnums if statement.old[attnum] in layout}
    new = old | {attnum: offset for offset, attnum in enumerate(assigned)}
    for attnum in sorted(kept):
        source.add(f"if {name(_differ)}(row[{old[attnum]}], row[{new[attnum]}]): return None")
    if is_whole:
        source.add(f"new = {name(rules.completed)}({name(picker(list(new.values())))}(row), ctx)")
        if has_entries:
            source.add(f"writes = plan.entries(store, key, {name(picker(list(old.values())))}(row), new, ctx)")
            source.add("if writes is None: return None")
        source.add("row += new")
        new = {attnum: offset for offset, attnum in enumerate(writer.attnums, len(values) + len(read))}
    changed = {writer.position[attnum]: new[attnum] for attnum in (*assigned, *dict(target.change.generated))}
    source.add(f"patched = {name(writer.codec.patcher(changed, rules.not_null_offsets).patched)}(stored, row)")
    source.add("if patched is None: return None")
    layout.update({statement.row[attnum]: offset for attnum, offset in new.items() if attnum in statement.row})
    source.add(f"return patched, writes, {ExpressionWriter(source, layout).row(returned)}")
    return source.function()


def _differ(old: object, new: object) -> bool:
    """Whether two values can be told apart. An index expression can distinguish equal ones, such as 0.0 and -0.0."""
    return old != new or repr(old) != repr(new)


def insert_function(values: Sequence[Expression], defaults: Sequence[Expression], order: Sequence[int]) -> Generated:
    """Generate a function that returns the VALUES row and the row to store.

    `order` gives each stored column's position in the concatenation of the values, the defaults, NULL and the row
    number.
    """
    source = Source("def run(number, params, ctx):")
    writer = ExpressionWriter(source, {})
    source.add("row = ()", f"given = {writer.row(values)}")
    source.add(f"return given, {source.name_of(picker(order))}(given + {writer.row(defaults)} + (None, number))")
    return source.function()
