"""Binds INSERT, including ON CONFLICT and RETURNING.

Source: PostgreSQL 15, src/backend/parser/analyze.c (transformInsertStmt, transformInsertRow,
transformOnConflictClause), parse_clause.c (transformOnConflictArbiter), rewrite/rewriteHandler.c (rewriteTargetListIU,
rewriteValuesRTE), optimizer/util/plancat.c (infer_arbiter_indexes).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace as replace_fields
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind.dispatch import location_of
from shardforge.sql.bind.dml.arbiters import Arbiter, arbiters_of
from shardforge.sql.bind.dml.returning import bind_returning, open_target, optional_row, row_aliases
from shardforge.sql.bind.dml.set_clause import (
    bind_where,
    default_for_part,
    find_target_column,
    into_part,
    part_type,
)
from shardforge.sql.bind.dml.view_targets import ChangeTarget
from shardforge.sql.bind.expressions.arrays import bind_row_items
from shardforge.sql.bind.expressions.casts import UNTYPED, bind_condition
from shardforge.sql.bind.expressions.long_values import inserted_values, ordinary
from shardforge.sql.bind.query.from_items import PRESENT, TABLE_OID
from shardforge.sql.bind.query.select import ONE_ROW, bind_query, bind_simple, finish
from shardforge.sql.bind.query.with_clause import bind_with, wrap_with
from shardforge.sql.bind.row_security import as_reader_of, existing_row, names_columns, new_rows
from shardforge.sql.bind.scope import NamespaceEntry, Node, Scope
from shardforge.sql.bind.tables import (
    XMAX,
    assign,
    bind_column_default,
    bind_parts,
    new_row,
    open_returned,
    open_row,
    open_stored,
)
from shardforge.sql.bind.tree import (
    ColumnId,
    ColumnRef,
    ConflictClause,
    Const,
    Expression,
    Insert,
    NullTest,
    OutputColumn,
    Param,
    Project,
    ProjectSet,
    Query,
    Relation,
    Values,
)
from shardforge.sql.bind.walk import columns_of, references
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.parse.literal_rows import NAME
from shardforge.sql.parse.long_values import LongValues
from shardforge.sql.types import oids


def bind_insert(scope: Scope, node: Node, merge_source: Sequence[NamespaceEntry] = ()) -> Insert:
    """Bind an InsertStmt.

    `scope` is a new query level. For the INSERT action of a MERGE it is the MERGE's level, and `merge_source` holds the
    MERGE source's namespace entries, which RETURNING can reference.
    """
    shared = scope.shared
    ctes = bind_with(scope, node["withClause"]) if "withClause" in node else []
    # CREATE TABLE AS and REFRESH fill their table without the INSERT privilege.
    fills = bool(node["relation"].get("computed"))
    privileged = shared.env.needs.none if fills else nullcontext
    with privileged():
        target = open_target(scope, node["relation"], "INSERT")
    table, alias = target.table, target.alias
    targets, locations = _target_columns(scope, target.named, node)
    source, columns, targets = _bind_source(scope, table, node, targets, locations)
    target.check_written((column.name for column in targets), "INSERT")
    if any("indirection" in item["ResTarget"] for item in node.get("cols", [])):
        source, columns, targets = _assemble_columns(scope, table, node["cols"], source, columns, targets)
    target_ids = {column.id for column in targets}
    with privileged():
        target.note(scope, target_ids, "a")
    row = new_row(shared, table)
    if "onConflictClause" in node and "returningClause" in node:
        row[XMAX] = shared.new_column()
    defaults = []
    for column in target.defaulted():
        if column.generated is not None and column.default is not None:
            _takes_default(scope, column, False, "")  # a view's default counts as an explicit value
        filled = column.id in target_ids and "copyDefaults" not in node
        if filled or column.dropped or column.generated is not None or column.hidden:
            continue
        default = bind_column_default(shared, table, column)
        if default is not None:
            defaults.append((column.id, default))
    parts = bind_parts(shared, table, row)
    conflict = None
    if "onConflictClause" in node and not (table.is_view and "infer" not in node["onConflictClause"]):
        conflict = _bind_conflict(scope, target, node["onConflictClause"])
    condition = None
    if "copyCondition" in node:
        condition = _bind_copy_condition(scope, table, alias, row, node["copyCondition"])
    stored = open_row(scope, table, alias, row)
    outputs: tuple[OutputColumn, ...] | None = None
    expressions: tuple[Expression, ...] = ()
    if "returningClause" in node:
        new, old = target.shown(scope, open_returned(scope, table, alias, row)), None
        scope.namespace = [*merge_source, new]
        if conflict is not None and conflict.assignments and "old" in row_aliases(scope, node["returningClause"]):
            conflict, old = _with_old_row(scope, target, conflict, row)
        outputs, expressions = bind_returning(scope, node["returningClause"], old=old, new=new)
    target.note_reads(scope)
    with as_reader_of(scope, target.views):
        returned = names_columns(node.get("returningClause")) or "infer" in node.get("onConflictClause", ())
        tests = new_rows(scope, table, stored, "a", returned=returned)
    if conflict is not None and conflict.assignments is not None:
        conflict = _with_tests(scope, target, conflict, stored)
    return Insert(
        table,
        wrap_with(ctes, source),
        columns,
        tuple(column.id for column in targets),
        tuple(defaults),
        row,
        *parts,
        conflict,
        outputs,
        expressions,
        target.check_options(scope, stored),
        condition,
        tests,
        fills,
    )


def _bind_copy_condition(scope: Scope, table: Table, alias: str, row: dict[int, ColumnId], node: Node) -> Expression:
    """Bind the WHERE clause of COPY FROM, which must not reference generated columns."""
    scope.namespace = [open_stored(scope, table, alias, row)]
    bound = bind_condition(scope, node, "copy_where", "WHERE")
    used = references(bound)
    for column in table.columns:
        if column.generated is not None and not column.dropped and row[column.id] in used:
            raise scope.shared.error(
                "generated columns are not supported in COPY FROM WHERE conditions",
                "42P10",
                detail=f'Column "{column.name}" is a generated column.',
            )
    return bound


def _target_columns(scope: Scope, table: Table, node: Node) -> tuple[list[Column], list[int | None]]:
    if "cols" not in node:
        columns = [c for c in table.columns if not c.dropped and not c.hidden]
        return columns, [None] * len(columns)
    found: list[Column] = []
    locations: list[int | None] = []
    for item in node["cols"]:
        entry = item["ResTarget"]
        location = entry.get("location", 0)
        column = find_target_column(scope, table, entry["name"], location)
        if "indirection" in entry:
            column = replace(column, type_oid=part_type(scope, column, entry["indirection"], location))
        if any(
            other.name == column.name and not ("indirection" in entry and "indirection" in earlier["ResTarget"])
            for other, earlier in zip(found, node["cols"], strict=False)
        ):
            raise scope.shared.error(f'column "{column.name}" specified more than once', "42701", location)
        found.append(column)
        locations.append(location)
    return found, locations


def _assemble_columns(
    scope: Scope, table: Table, entries: list[Node], source: Relation, given: tuple[ColumnId, ...], parts: list[Column]
) -> tuple[Relation, tuple[ColumnId, ...], list[Column]]:
    """Assemble columns that are assigned in parts, as in `a[1], a[2]`, starting from NULL."""
    kept = {part.name for part in parts}  # a listed column that is not in `parts` takes its default
    values: dict[int, Expression] = {}
    for item, part, column in zip((e for e in entries if e["ResTarget"]["name"] in kept), parts, given, strict=True):
        entry = item["ResTarget"]
        reference: Expression = ColumnRef(column, part.type_oid, part.typmod)
        if "indirection" in entry:
            whole = next(c for c in table.columns if c.id == part.id)
            base = values.get(part.id, Const(None, whole.type_oid, whole.typmod))
            reference = into_part(scope, whole, base, entry["indirection"], reference, entry)
        values[part.id] = reference
    outputs = tuple((scope.shared.new_column(), value) for value in values.values())
    chosen = [next(c for c in table.columns if c.id == attnum) for attnum in values]
    return Project(source, outputs), tuple(column for column, _ in outputs), chosen


class _Values(NamedTuple):
    """The VALUES rows of an INSERT before defaults are filled in. None represents DEFAULT."""

    rows: list[list[Expression | None]]
    sites: list[list[int | None]]


def _bind_source(
    scope: Scope, table: Table, node: Node, targets: list[Column], locations: list[int | None]
) -> tuple[Relation, tuple[ColumnId, ...], list[Column]]:
    if "selectStmt" not in node:
        return ONE_ROW, (), []
    select = node["selectStmt"]["SelectStmt"]
    if "intoClause" in select:
        raise scope.shared.error("SELECT ... INTO is not allowed here", "42601")
    override = node.get("override", "OVERRIDING_NOT_SET")
    simple = not any(
        key in select for key in ("sortClause", "limitCount", "limitOffset", "lockingClause", "withClause")
    )
    if "valuesLists" in select and simple:
        lists = select["valuesLists"]
        bulk = _from_long_values(scope, table, lists[0][NAME], node, targets, override) if NAME in lists[0] else None
        return bulk or _from_values(scope, table, ordinary(scope, lists), node, targets, locations, override)
    return _from_query(scope, table, select, node, targets, locations, override)


def _check_width(
    scope: Scope,
    width: int,
    targets: list[Column],
    locations: list[int | None],
    extra_location: int | None,
    explicit: bool,
) -> None:
    if width > len(targets):
        raise scope.shared.error("INSERT has more expressions than target columns", "42601", extra_location)
    if explicit and width < len(targets):
        raise scope.shared.error("INSERT has more target columns than expressions", "42601", locations[width])


def _written(scope: Scope, table: Table, targets: list[Column]) -> list[Column]:
    """Record the target columns as dependencies if a definition is being created, and return them.

    An INSERT without a column list never names them, but still depends on their positions.
    """
    for column in targets:
        scope.shared.definition.record_use(table.id, column.id)
    return targets


def _from_long_values(
    scope: Scope, table: Table, values: LongValues, node: Node, targets: list[Column], override: str
) -> tuple[Relation, tuple[ColumnId, ...], list[Column]] | None:
    """Bind a long VALUES list in bulk. Returns None if it must be bound row by row."""
    in_parts = any("indirection" in item["ResTarget"] for item in node.get("cols", []))
    if in_parts or values.width > len(targets) or (values.width < len(targets) and "cols" in node):
        return None
    made = inserted_values(
        scope, values, table, targets[: values.width], partial(_takes_default, scope, override=override)
    )
    return None if made is None else (made[0], columns_of(made[0]), made[1])


def _from_values(
    scope: Scope,
    table: Table,
    lists: list[Node],
    node: Node,
    targets: list[Column],
    locations: list[int | None],
    override: str,
) -> tuple[Relation, tuple[ColumnId, ...], list[Column]]:
    values = _bind_value_rows(scope, lists)
    width = len(values.rows[0])
    extra = values.sites[0][len(targets)] if width > len(targets) else None
    _check_width(scope, width, targets, locations, extra, "cols" in node)
    targets = _written(scope, table, targets[:width])
    for offset, item in enumerate(node.get("cols", [])):
        steps = item["ResTarget"].get("indirection")
        if steps and any(row[offset] is None for row in each(values.rows)):
            raise default_for_part(scope, steps, locations[offset])
    explicit_offsets: list[int] = []
    for offset, column in enumerate(targets):
        yield_point()
        parts = (row[offset] for row in each(values.rows))
        if _takes_default(scope, column, all(part is None for part in parts), override):
            continue
        explicit_offsets.append(offset)
    rows: list[tuple[Expression, ...]] = Pile()
    for row, row_locations in zip(values.rows, values.sites, strict=True):
        yield_point()
        row_values: list[Expression] = []
        for offset in explicit_offsets:
            column, part = targets[offset], row[offset]
            if part is None:
                default = bind_column_default(scope.shared, table, column)
                row_values.append(default or Const(None, column.type_oid, column.typmod))
            else:
                row_values.append(assign(scope, column, part, row_locations[offset]))
        rows.append(tuple(row_values))
    chosen = [targets[offset] for offset in explicit_offsets]
    ids = tuple(scope.shared.new_column() for _ in chosen)
    if scope.has_srf:
        scope.has_srf = False
        return ProjectSet(ONE_ROW, tuple(zip(ids, rows[0], strict=True))), ids, chosen
    return Values(ids, tuple(each(rows))), ids, chosen


def _bind_value_rows(scope: Scope, lists: list[Node]) -> _Values:
    before, scope.clause = scope.clause, "insert" if len(lists) == 1 else "values"
    rows: list[list[Expression | None]] = Pile()
    sites: list[list[int | None]] = Pile()
    for listed in lists:
        yield_point()
        items = listed["List"]["items"]
        row: list[Expression | None] = []
        at: list[int | None] = []
        for item in items:
            bound = [None] if "SetToDefault" in item else bind_row_items(scope, [item])
            row += bound
            at += [location_of(item)] * len(bound)
        if rows and len(row) != len(rows[0]):
            raise scope.shared.error("VALUES lists must all be the same length", "42601", location_of(items[0]))
        rows.append(row)
        sites.append(at)
    scope.clause = before
    return _Values(rows, sites)


def _takes_default(scope: Scope, column: Column, all_default: bool, override: str) -> bool:
    """Whether the column gets its default regardless of the given value. Raises: 428C9 for a forbidden value."""
    if column.identity and override == "OVERRIDING_USER_VALUE":
        return True
    if all_default:
        return True
    if column.generated is not None:
        raise scope.shared.error(
            f'cannot insert a non-DEFAULT value into column "{column.name}"',
            "428C9",
            detail=f'Column "{column.name}" is a generated column.',
        )
    if column.identity == "a" and override != "OVERRIDING_SYSTEM_VALUE":
        raise scope.shared.error(
            f'cannot insert a non-DEFAULT value into column "{column.name}"',
            "428C9",
            detail=f'Column "{column.name}" is an identity column defined as GENERATED ALWAYS.',
            hint="Use OVERRIDING SYSTEM VALUE to override.",
        )
    return False


def _from_query(
    scope: Scope,
    table: Table,
    select: Node,
    node: Node,
    targets: list[Column],
    locations: list[int | None],
    override: str,
) -> tuple[Relation, tuple[ColumnId, ...], list[Column]]:
    child = Scope(scope.shared, scope)
    child.resolve_unknowns = False
    explicit = "cols" in node
    if select.get("op", "SETOP_NONE") == "SETOP_NONE" and "withClause" not in select:
        bound = bind_simple(child, select)
        visible = bound.visible()
        extra = visible[len(targets)].location if len(visible) > len(targets) else None
        _check_width(scope, len(visible), targets, locations, extra, explicit)
        for target, column in zip(visible, targets, strict=False):
            expression = target.expression
            if expression.type == oids.UNKNOWN and isinstance(expression, UNTYPED):
                target.expression = assign(scope, column, expression, target.location)
        output_locations = [target.location for target in visible]
        query = finish(bound)
    else:
        query = bind_query(child, select)
        _check_width(scope, len(query.outputs), targets, locations, None, explicit)
        output_locations = [None] * len(query.outputs)
    targets = _written(scope, table, targets[: len(query.outputs)])
    return _project(scope, query, targets, output_locations, override)


def _project(
    scope: Scope, query: Query, targets: list[Column], locations: list[int | None], override: str
) -> tuple[Relation, tuple[ColumnId, ...], list[Column]]:
    """Cast the query's output columns to the types of the target columns."""
    outputs: list[tuple[ColumnId, Expression]] = []
    chosen: list[Column] = []
    changed = False
    for column, output, at in zip(targets, query.outputs, locations, strict=True):
        if _takes_default(scope, column, False, override):
            continue
        reference = ColumnRef(output.column, output.type, output.typmod)
        assigned = assign(scope, column, reference, at)
        changed = changed or assigned is not reference
        outputs.append((scope.shared.new_column(), assigned))
        chosen.append(column)
    if not changed and len(chosen) == len(query.outputs):
        return query.root, tuple(o.column for o in query.outputs), chosen
    return Project(query.root, tuple(outputs)), tuple(c for c, _ in outputs), chosen


# ---------------------------------------------------------------- ON CONFLICT


def _with_old_row(
    scope: Scope, target: ChangeTarget, conflict: ConflictClause, row: dict[int, ColumnId]
) -> tuple[ConflictClause, NamespaceEntry]:
    """Make DO UPDATE pass the replaced row to RETURNING. Returns the clause and that row's namespace entry."""
    ids = new_row(scope.shared, target.table) | {PRESENT: scope.shared.new_column()}
    partition = {TABLE_OID: row[TABLE_OID]} if TABLE_OID in row else {}  # the row stays in its partition
    old = target.shown(scope, open_row(scope, target.table, target.alias, ids | partition))
    present = NullTest(ColumnRef(ids[PRESENT], oids.BOOL), negated=True)
    return replace_fields(conflict, replaced=ids), optional_row(scope, old, present)


def _with_tests(scope: Scope, target: ChangeTarget, conflict: ConflictClause, stored: NamespaceEntry) -> ConflictClause:
    """Add the checks that policies and barrier views impose on the existing and updated rows of DO UPDATE."""
    table = target.table
    existing = open_row(scope, table, target.alias, dict(conflict.existing))
    with as_reader_of(scope, target.views):
        updated = new_rows(scope, table, stored, "w", returned=True)
        met, visible = existing_row(scope, table, existing, "w"), existing_row(scope, table, existing, "r")
    return replace_fields(conflict, visible=target.visibility_tests(scope, existing, visible), met=met, updated=updated)


def _bind_conflict(scope: Scope, target: ChangeTarget, node: Node) -> ConflictClause:
    shared, table = scope.shared, target.table
    existing, excluded = new_row(shared, table), new_row(shared, table)
    updating = node.get("action") == "ONCONFLICT_UPDATE"
    infer = node.get("infer")
    if infer is None and updating:
        raise shared.error(
            "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            "42601",
            node.get("location", 0),
            hint="For example, ON CONFLICT (column_name).",
        )
    scope.namespace = [target.shown(scope, open_row(scope, table, target.alias, existing))]
    found: dict[int, Arbiter] = {}
    if infer is not None:
        found = arbiters_of(scope, target.named, infer, existing, updating=updating)
        target.note(scope, [part.column_id for index, _ in found.values() for part in index.columns], "r")
    arbiters = tuple(index for index, _ in found.values())
    assumed: dict[int, tuple[tuple[Param, Const], ...]] = {
        index.id: assumptions for index, assumptions in found.values() if assumptions
    }
    if not updating:
        return ConflictClause(arbiters, None, None, existing, excluded, assumed)
    scope.namespace.append(target.shown(scope, open_row(scope, table, "excluded", excluded)))
    assignments = target.bind_assignments(scope, node["targetList"])
    where = bind_where(scope, node)
    return ConflictClause(arbiters, assignments, where, existing, excluded, assumed)
