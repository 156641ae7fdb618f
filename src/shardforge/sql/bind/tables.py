"""Binds a table's stored expressions: defaults, generated columns, checks, index keys and index predicates.

The catalog stores these as SQL text. They are bound over a *supplied* row, which the statement provides instead of
scanning it, such as the new row of an INSERT. The caller allocates that row's column ids (`new_row`). DML binding uses
`bind_parts`, and DDL and index builds use the functions at the end of the file.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.sql.bind.definitions import stored_expression
from shardforge.sql.bind.dispatch import bind, bind_in, binds
from shardforge.sql.bind.environment import BindEnvironment
from shardforge.sql.bind.expressions.casts import (
    ASSIGNMENT,
    call_function,
    cannot_cast,
    coerce_boolean,
    coerce_to_target,
    needs_cast,
    resolve_unknown,
    type_name,
)
from shardforge.sql.bind.expressions.collation import derivation, ordered
from shardforge.sql.bind.inheritance import origin_of_check
from shardforge.sql.bind.query.from_items import ROW_KEY, TABLE_OID, Pairs, RelationItem
from shardforge.sql.bind.scope import NamespaceEntry, Node, Scope, Shared
from shardforge.sql.bind.tree import (
    Collated,
    ColumnId,
    ColumnRef,
    Const,
    Expression,
    Project,
    Relation,
    Values,
)
from shardforge.sql.bind.walk import references
from shardforge.sql.catalog.collations import collatable
from shardforge.sql.catalog.descriptors import DATED_CTID_COLUMN, Column, Table
from shardforge.sql.catalog.expressions.form import STORED_ROW, has_whole_row
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import domain_default
from shardforge.sql.types import oids

NEXTVAL: Final = 1574  # the pg_proc oid of nextval
XMAX: Final = -4
"""The attnum of `xmax`. Its value is nonzero in a row that ON CONFLICT updated, and zero in an inserted row."""


SYSTEM_COLUMNS: Final = {
    "ctid": (-1, oids.TID),
    "xmin": (-2, oids.XID),
    "cmin": (-3, oids.CID),
    "xmax": (XMAX, oids.XID),
    "cmax": (-5, oids.CID),
    "tableoid": (TABLE_OID, oids.OID),
}
"""Name -> (attnum, type)."""
SYSTEM_TYPES: Final = dict(SYSTEM_COLUMNS.values()) | {ROW_KEY: oids.BYTEA, DATED_CTID_COLUMN: oids.TID}


class RowItem(RelationItem):
    """A range item for a single table row that is supplied rather than scanned. Its column ids are preassigned."""

    __slots__ = ("supplied",)

    def __init__(self, table: Table, alias: str, ids: Mapping[int, ColumnId]) -> None:
        super().__init__(alias, Values((), ()))
        self.supplied = {attnum: column for attnum, column in ids.items() if attnum < 0}
        """The system columns that are supplied with the row, by attnum."""
        self._set_table(table)
        for column in self.columns:
            column.id = ids[column.attnum]


def stored_columns(table: Table) -> list[Column]:
    """The columns stored in rows: all but the dropped ones, including the hidden row id."""
    return [column for column in table.columns if not column.dropped]


def new_row(shared: Shared, table: Table) -> dict[int, ColumnId]:
    """Fresh column ids for a row of the table: attnum -> id."""
    return {column.id: shared.new_column() for column in stored_columns(table)}


def open_row(scope: Scope, table: Table, alias: str, ids: Mapping[int, ColumnId]) -> NamespaceEntry:
    """A namespace entry for a supplied row.

    Virtual generated columns expand to their expressions, unless the statement is bound only to be printed.
    """
    row = open_stored(scope, table, alias, ids)
    if not scope.shared.env.keep_conversions:
        for column, range_column in zip(stored_columns(table), row.columns, strict=True):
            if column.virtual:
                range_column.expression = _generated(scope.shared, table, column, ids)
    return row


def open_stored(scope: Scope, table: Table, alias: str, ids: Mapping[int, ColumnId]) -> NamespaceEntry:
    """A namespace entry for a supplied row, without expanding virtual columns."""
    item = RowItem(table, alias, ids)
    scope.register(item.columns)
    return NamespaceEntry(alias, item.columns, item)


def open_returned(scope: Scope, table: Table, alias: str, ids: dict[int, ColumnId]) -> NamespaceEntry:
    """Like `open_row`, but for RETURNING: a row of a partitioned table also carries its partition's oid."""
    if table.partitioning is not None:
        ids[TABLE_OID] = scope.shared.new_column()
    return open_row(scope, table, alias, ids)


def bind_stored(shared: Shared, text: str, table: Table, ids: Mapping[int, ColumnId], clause: str) -> Expression:
    """Bind a stored expression over the columns of a row."""
    scope = Scope(shared)
    row = (open_row if clause == "check" else open_stored)(scope, table, table.name, ids)
    scope.namespace.append(_row_for_expression(text, row, table, shared))
    shared.silent += 1
    try:
        with shared.env.needs.none():
            bound = bind_in(scope, stored_expression(text), clause)
            return resolve_unknown(scope, bound, None)
    finally:
        shared.silent -= 1


def _row_for_expression(expression: str | Node, row: NamespaceEntry, table: Table, shared: Shared) -> NamespaceEntry:
    """A table's row as a stored expression sees it. In an inherited CHECK, the whole row has the parent's type."""
    if not isinstance(expression, str) or not has_whole_row(expression):
        return row
    owner = origin_of_check(shared.catalog, table, expression)
    if owner is table:
        return NamespaceEntry(STORED_ROW, row.columns, row.item)
    by_name = {column.name: column for column in row.columns}
    columns = [by_name[column.name] for column in stored_columns(owner) if column.name in by_name]
    return NamespaceEntry(STORED_ROW, columns, row.item, row_type=owner.type_oid)


def bind_stored_condition(
    shared: Shared, text: str, table: Table, ids: Mapping[int, ColumnId], clause: str
) -> Expression:
    """Bind a stored expression as a boolean condition."""
    word = "CHECK" if clause == "check" else "WHERE"
    return coerce_boolean(Scope(shared), bind_stored(shared, text, table, ids, clause), word, None)


def assign(scope: Scope, column: Column, expression: Expression, location: int | None) -> Expression:
    """Coerce `expression` to the type of `column` with an assignment cast. Raises: 42804."""
    scope.shared.describe(expression, column.domain)
    coerced = coerce_to_target(scope, expression, column.type_oid, column.typmod, ASSIGNMENT, location)
    if coerced is None:
        expected, given = type_name(scope, column.type_oid), type_name(scope, expression.type)
        message = f'column "{column.name}" is of type {expected} but expression is of type {given}'
        raise needs_cast(scope, message, location)
    return coerced


def _generated(shared: Shared, table: Table, column: Column, ids: Mapping[int, ColumnId]) -> Expression:
    """The value of a generated column, over the other columns of its row."""
    assert column.generated is not None, "asked of generated columns"
    value = assign(Scope(shared), column, bind_stored(shared, column.generated, table, ids, "generated"), None)
    may_differ = column.collation or shared.by_language or shared.collations
    if not (column.virtual and may_differ and collatable(column.type_oid)):
        return value
    shared.by_language = True
    return Collated(value, column.collation, value.type, value.typmod, explicit=False)


def with_virtual_columns(
    shared: Shared, table: Table, rows: Callable[[Pairs], Relation], used: Pairs, computed: set[ColumnId]
) -> Relation:
    """The `used` columns of a table, evaluating the `computed` ones. `rows` builds the scan of stored columns."""
    ids = new_row(shared, table)
    ids |= {attnum: shared.new_column() for attnum in (TABLE_OID, *dict(used).values()) if attnum not in ids}
    columns = {column.id: column for column in table.columns}
    outputs: list[tuple[ColumnId, Expression]] = []
    for own, attnum in used:
        column = columns.get(attnum)
        if column is None:
            outputs.append((own, ColumnRef(ids[attnum], SYSTEM_TYPES[attnum])))
        elif own in computed:
            outputs.append((own, _generated(shared, table, column, ids)))
        else:
            if own in shared.collations:
                shared.collate(ids[attnum], shared.collations[own])
            outputs.append((own, ColumnRef(ids[attnum], column.type_oid, column.typmod)))
    # The scan also lists the virtual columns, because views derive their dependencies from it.
    read = references(tuple(value for _, value in outputs)) | {ids[attnum] for _, attnum in used}
    return Project(rows(tuple((own, attnum) for attnum, own in ids.items() if own in read)), tuple(outputs))


def identity_of(catalog: CatalogSnapshot, table: Table, column: Column) -> tuple[Table, Column] | None:
    """The identity column whose sequence fills `column`: the column itself, or that of a partition's ancestor."""
    if table.bound is None:
        return (table, column) if column.identity else None
    # `table` might be a copy adapted for a view or by `with_identities`.
    stored = catalog.table_by_id(table.id) or table
    stored_column = next((stored_column for stored_column in stored.columns if stored_column.id == column.id), column)
    if stored_column.identity:
        return table, stored_column
    parent = catalog.table_by_id(table.bound.parent)
    assert parent is not None, "a partition's table exists while it does"
    return next((identity_of(catalog, parent, one) for one in parent.columns if one.name == stored_column.name), None)


def with_identities(catalog: CatalogSnapshot, table: Table) -> Table:
    """A copy of a partition with its ancestors' identity columns, if the database reports PostgreSQL 17 or later.

    Otherwise the table is returned unchanged, because programs written for earlier versions can insert any value into
    these columns of a partition.
    """
    if table.bound is None or catalog.database.postgresql_version < 17:
        return table
    found = ((column, column.not_null and identity_of(catalog, table, column)) for column in table.columns)
    return replace(table, columns=tuple(replace(own, identity=one[1].identity) if one else own for own, one in found))


def column_default(column: Column, catalog: CatalogSnapshot) -> str | None:
    """The column's default, or that of its domain."""
    return domain_default(column.domain, catalog) if column.default is None else column.default


def bind_column_default(shared: Shared, table: Table, column: Column) -> Expression | None:
    """The value of an omitted column: its default, its identity's next value, or None for NULL."""
    identity = identity_of(shared.catalog, table, column)
    if identity is not None and column.default is None:  # a view or partition can override it with a default
        return _next_identity(shared, *identity)
    default = column_default(column, shared.catalog)
    return None if default is None else _bind_default(shared, default, column)


def _bind_default(shared: Shared, expression: str | Node, column: Column) -> Expression:
    scope = Scope(shared)
    stored = isinstance(expression, str)
    shared.silent += stored
    try:
        node = stored_expression(expression) if isinstance(expression, str) else expression
        bound = bind_in(scope, node, "default")
        with shared.within(*node.values()):
            coerced = coerce_to_target(scope, bound, column.type_oid, column.typmod, ASSIGNMENT)
    finally:
        shared.silent -= stored
    if coerced is None:
        wanted, given = type_name(scope, column.type_oid), type_name(scope, bound.type)
        raise needs_cast(scope, f'column "{column.name}" is of type {wanted} but default expression is of type {given}')
    return coerced


def _next_identity(shared: Shared, table: Table, column: Column) -> Expression:
    sequence = shared.catalog.identity_sequence(table.id, column.id)
    if sequence is None:
        raise shared.error(f'no owned sequence found for column "{column.name}"', "XX000")
    scope = Scope(shared)
    return assign(scope, column, _bind_next_value(scope, {"seqid": int(sequence.id)}), None)


@binds("AssignedExpr")
def _bind_assigned(scope: Scope, node: Node) -> Expression:
    """Bind the node that `definitions.assigned` creates."""
    value = bind(scope, node["arg"])
    coerced = coerce_to_target(scope, value, node["type"], node["typmod"], ASSIGNMENT)
    if coerced is None:
        raise cannot_cast(scope, value.type, node["type"])
    if not node["collation"]:
        return coerced
    scope.shared.by_language = True
    return Collated(coerced, node["collation"], coerced.type, coerced.typmod)


@binds("NextValueExpr")
def _bind_next_value(scope: Scope, node: Node) -> Expression:
    """The next value of an identity column. An extra argument, which SQL cannot pass, skips the privilege check."""
    return call_function(scope.shared, NEXTVAL, (Const(node["seqid"], oids.REGCLASS), Const(True, oids.BOOL)))


class TableParts(NamedTuple):
    """The expressions needed to store a row of a table, over that row's column ids.

    The fields are in the same order as in `Insert` and `Update`.
    """

    generated: tuple[tuple[int, Expression], ...]
    checks: tuple[tuple[str, Expression], ...]
    index_expressions: dict[int, tuple[Expression | None, ...]]
    index_predicates: dict[int, Expression]


def bind_parts(shared: Shared, table: Table, ids: Mapping[int, ColumnId]) -> TableParts:
    """Bind generated columns, checks, index expressions and index predicates over `ids`."""
    generated = [(c.id, _generated(shared, table, c, ids)) for c in table.columns if c.generated is not None]
    checks = tuple(
        (check.name, bind_stored_condition(shared, check.expression, table, ids, "check"))
        for check in table.checks
        if check.enforced
    )
    expressions, predicates = bind_index_parts(shared, table, ids)
    return TableParts(tuple(generated), checks, expressions, predicates)


def bind_index_parts(
    shared: Shared, table: Table, ids: Mapping[int, ColumnId]
) -> tuple[dict[int, tuple[Expression | None, ...]], dict[int, Expression]]:
    """Returns (keys of the expression indexes, predicates of the partial indexes), each by index id.

    A key that is a simple column is None.
    """
    expressions: dict[int, tuple[Expression | None, ...]] = {}
    predicates: dict[int, Expression] = {}
    for index in table.indexes:
        if any(part.expression is not None for part in index.columns):
            expressions[index.id] = tuple(
                None if part.expression is None else bind_stored(shared, part.expression, table, ids, "index")
                for part in index.columns
            )
        if index.predicate is not None:
            predicates[index.id] = bind_stored_condition(shared, index.predicate, table, ids, "index_predicate")
    return expressions, predicates


# ---------------------------------------------------------------- for DDL and index builds


def bind_table_expression(
    expression: str | Node, table: Table, env: BindEnvironment, clause: str = "check", *, as_text: bool = False
) -> Expression:
    """Bind stored text or a parse node over a table's columns. The result's ColumnRef ids are attnums.

    `clause` determines which constructs are allowed. Set `as_text` if the result will be stored as text. Collations are
    then checked but not applied, because they are applied when the text is bound again.
    """
    shared = Shared(env)
    ids = {column.id: ColumnId(column.id) for column in table.columns}
    scope = Scope(shared)
    scope.namespace.append(_row_for_expression(expression, open_row(scope, table, table.name, ids), table, shared))
    stored = isinstance(expression, str)
    shared.silent += stored
    shared.new_clause = "" if stored else clause
    node = stored_expression(expression) if isinstance(expression, str) else expression
    written = resolve_unknown(scope, bind_in(scope, node, clause), None)
    bound = ordered(written, shared, table)
    return written if as_text else bound


def collation_of_stored(text: str, table: Table, env: BindEnvironment) -> str:
    """The collation of a stored expression's result; "" if it is indeterminate or equivalent to the default."""
    shared = Shared(env)
    bound = bind_stored(shared, text, table, {column.id: ColumnId(column.id) for column in table.columns}, "index")
    collations = derivation(bound, shared)
    return "" if collations is None or not collatable(bound.type) else collations.of_arguments([bound])


def bind_default(expression: str | Node, column: Column, env: BindEnvironment) -> Expression:
    """Bind stored text or a parse node as a column's default, with an assignment cast."""
    shared = Shared(env)
    written = _bind_default(shared, expression, column)
    bound = ordered(written, shared)
    return written if env.keep_conversions else bound


def bind_generated(column: Column, table: Table, env: BindEnvironment) -> Expression:
    """Bind a generated column's expression with an assignment cast. The result's ColumnRef ids are attnums."""
    shared = Shared(env)
    ids = {own.id: ColumnId(own.id) for own in (*table.columns, column)}
    return ordered(_generated(shared, table, column, ids), shared, table)
