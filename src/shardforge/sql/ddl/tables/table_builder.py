"""Builds a table's descriptor from a definition, one column, key, check or foreign key at a time.

CREATE TABLE and ALTER TABLE both use these functions, which take a `Table` and return an updated one. Nothing is
written to the catalog here. Other objects that must be written along with the table (the target of a foreign key, the
sequence of a serial column) are collected in `Extras`.

Source: PostgreSQL 15, src/backend/parser/parse_utilcmd.c, src/backend/commands/{tablecmds,indexcmds}.c.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from msgspec.structs import replace

from shardforge.encoding.keys import can_be_key
from shardforge.encoding.storedtypes import RECORD_OIDS
from shardforge.errors import QueryError, unsupported
from shardforge.ids import TableId
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.collations import is_nondeterministic
from shardforge.sql.catalog.descriptors import Check, Column, Sequence, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.operator_classes import default_class
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find_existing, schema_of, shown, split_name, strings
from shardforge.sql.ddl.privileges.statement_rights import require_references
from shardforge.sql.ddl.sequence_options import new_sequence
from shardforge.sql.ddl.tables.column_storage import with_storage
from shardforge.sql.ddl.tables.definition import (
    CheckDefinition,
    ColumnDefinition,
    ForeignKeyDefinition,
    KeyDefinition,
)
from shardforge.sql.ddl.tables.partition_keys import check_referable, check_unique
from shardforge.sql.ddl.tables.self_references import finding
from shardforge.sql.ddl.tables.text_orders import (
    check_nondeterministic,
    new_semantics,
    with_order,
    with_text_order,
)
from shardforge.sql.execute.constraints.key_types import check_comparable
from shardforge.sql.parse.options import options_by_name
from shardforge.sql.stored.chosen_names import object_names
from shardforge.sql.stored.expressions import next_value_of
from shardforge.sql.types.registry import type_by_oid
from shardforge.sql.virtual.indexes import is_valid


@dataclass(slots=True)
class Extras:
    """The other objects that change along with a table."""

    sequences: list[Sequence] = field(default_factory=list)
    targets: dict[int, Table] = field(default_factory=dict)
    """Referenced tables with their new `referenced_by`."""


def visible_columns(table: Table) -> list[Column]:
    """The columns that are neither dropped nor hidden."""
    return [c for c in table.columns if not c.dropped and not c.hidden]


def column_named(table: Table, name: str) -> Column | None:
    """Look up a visible column by name."""
    return next((c for c in visible_columns(table) if c.name == name), None)


def existing_column(table: Table, name: str) -> Column:
    """Look up a visible column that must exist. Raises: 42703."""
    column = column_named(table, name)
    if column is None:
        if name in SYSTEM_COLUMNS:
            raise QueryError(f'cannot alter system column "{name}"', "0A000")
        raise QueryError(f'column "{name}" of relation "{table.name}" does not exist', "42703")
    return column


def primary_key(table: Table) -> Index | None:
    """The index of the table's PRIMARY KEY, if it has one."""
    return next((index for index in table.indexes if index.is_primary_key), None)


def public_indexes(table: Table) -> list[Index]:
    """The user-visible indexes: all except that of the hidden row number."""
    return [index for index in table.indexes if index.name]


def next_column_id(table: Table) -> int:
    """The next attnum. Those of dropped columns are never reused."""
    return max([c.id for c in table.columns if not c.hidden], default=0) + 1


def require_valid_not_null(table: Table, column: Column) -> None:
    """Raises: 55000 if the column's NOT NULL is NOT VALID."""
    constraint = column.not_null_constraint
    if constraint is not None and not constraint.validated:
        hint = "You might need to validate it using ALTER TABLE ... VALIDATE CONSTRAINT."
        raise QueryError(
            f'incompatible NOT VALID constraint "{constraint.name}" on relation "{table.name}"', "55000", hint=hint
        )


def row_layout(table: Table) -> tuple[tuple[int, int], ...]:
    """The (column id, type oid) pairs that rows written from now on will store."""
    return tuple((c.id, c.type_oid) for c in table.columns if not c.dropped)


# ---- columns -------------------------------------------------------------------------------------


async def add_column(ddl: Ddl, table: Table, definition: ColumnDefinition, extras: Extras) -> Table:
    """Add a column to the table, and its sequence, if any, to `extras`. Raises: 42701."""
    yield_point()  # a table may have 1,600 columns, and adding each scans the earlier ones
    others = [c for c in table.columns if not c.hidden]
    if definition.name in [c.name for c in others if not c.dropped]:
        raise QueryError(f'column "{definition.name}" of relation "{table.name}" already exists', "42701")
    if definition.name in SYSTEM_COLUMNS:
        raise QueryError(f'column name "{definition.name}" conflicts with a system column name', "42701")
    column_id = next_column_id(table)
    if column_id > 1600:
        raise QueryError("tables can have at most 1600 columns", "54011")
    default = definition.default_text
    if definition.serial or definition.identity:
        sequence = await owned_sequence(ddl, table, definition, column_id, extras)
        extras.sequences.append(sequence)
        if definition.serial:
            default = _serial_default(ddl, sequence)
    column = Column(
        id=column_id,
        name=definition.name,
        type_oid=definition.type_oid,
        typmod=definition.typmod,
        not_null=definition.not_null,
        default=default,
        identity=definition.identity,
        collation=definition.collation,
        domain=definition.domain,
    )
    comments = table.column_comments
    if definition.comment is not None:
        comments = {**comments, column_id: definition.comment}
    hidden = [c for c in table.columns if c.hidden]
    table = replace(table, columns=(*others, column, *hidden), column_comments=comments)
    return with_storage(ddl, table, column_id, definition.storage)


def add_default(ddl: Ddl, table: Table, definition: ColumnDefinition, sequences: list[Sequence]) -> Table:
    """Add a column's default, if it has one. The default may reference the table and the new `sequences`."""
    if definition.default is None:
        return table
    column = existing_column(table, definition.name)
    with finding(ddl, (table, *sequences), definition.default):
        default = expressions.default(ddl, table, column, definition.default)
    return replace_column(table, replace(column, default=default))


def add_generated(ddl: Ddl, table: Table, definition: ColumnDefinition) -> Table:
    """Add a column's generation expression, if it has one. The expression may use any other column."""
    if definition.generated is None and definition.generated_text is None:
        return table
    column = column_named(table, definition.name)
    assert column is not None, "the column has been added"
    column, text = replace(column, virtual=definition.virtual), definition.generated_text
    if definition.generated is not None:
        with finding(ddl, (table,), definition.generated):
            text = expressions.generated(ddl, table, column, definition.generated)
    column = replace(column, generated=text)
    table = with_text_order(ddl, table, replace_column(table, column))
    return replace_column(table, replace(column, semantics=new_semantics(ddl, table, column)))


def replace_column(table: Table, column: Column) -> Table:
    """Replace the column that has the same id."""
    return replace(table, columns=tuple(column if c.id == column.id else c for c in table.columns))


SYSTEM_COLUMNS = frozenset({"ctid", "xmin", "cmin", "xmax", "cmax", "tableoid"})


def _serial_default(ddl: Ddl, sequence: Sequence) -> str:
    return next_value_of(sequence) if expressions.stores_bindings(ddl) else f"nextval('{sequence.id}'::regclass)"


async def owned_sequence(ddl: Ddl, table: Table, wanted: ColumnDefinition, column_id: int, extras: Extras) -> Sequence:
    taken = [s.name for s in extras.sequences] + [table.name]
    name = _explicit_sequence_name(ddl, table, wanted.identity_options, taken)
    if name is None:
        name = ddl.free_name(schema_of(ddl, table), object_names(table.name, wanted.name, "seq"), taken)
    oid = await ddl.new_oid()
    base = Sequence(
        id=TableId(oid),
        name=name,
        schema_id=table.schema_id,
        type_oid=wanted.type_oid,
        owned_by=(table.id, column_id),
        owner=table.owner,
        storage_id=oid,
        temporary_session=table.temporary_session,
        identity=bool(wanted.identity),
        unlogged=table.unlogged,
    )
    options = [
        option
        for option in wanted.identity_options
        if option["DefElem"]["defname"] not in ("sequence_name", "owned_by")
    ]
    for option in list(options):
        if option["DefElem"]["defname"] in ("logged", "unlogged"):
            base = replace(base, unlogged=option["DefElem"]["defname"] == "unlogged")
            options.remove(option)
    return await new_sequence(ddl, base, options)


def _explicit_sequence_name(ddl: Ddl, table: Table, options: list[Node], taken: list[str]) -> str | None:
    """The SEQUENCE NAME option of an identity column, which dumps of a renamed table rely on.

    Raises: 42601 if it is repeated, 42P01 if its schema is not the table's, 42P07 if the name is taken.
    """
    given = options_by_name(options).get("sequence_name")
    if given is None:
        return None
    schema_name, name = split_name(ddl, strings(given["List"]["items"]))
    schema = schema_of(ddl, table)
    if schema_name is not None and ddl.catalog.schema_for_lookup(schema_name, ddl.search_path) is not schema:
        # PostgreSQL looks for the table in the sequence's schema.
        raise QueryError(f'relation "{shown(schema_name, table.name)}" does not exist', "42P01")
    if name in taken:
        raise QueryError(f'relation "{name}" already exists', "42P07")
    ddl.ensure_name_unused(schema, name)
    return name


# ---- keys ----------------------------------------------------------------------------------------


async def add_key(ddl: Ddl, table: Table, definition: KeyDefinition, *, state: str = "public") -> Table:
    """Add the index of a PRIMARY KEY or UNIQUE constraint. If `places_rows`, `row_keys.with_row_key` must follow.

    Raises: 42P16 for a second primary key, 42703 for an unknown column, 42701 for a repeated column.
    """
    word = "primary key" if definition.primary else "unique"
    if definition.primary and primary_key(table) is not None:
        raise QueryError(
            f'multiple primary keys for table "{table.name}" are not allowed', "42P16", position=definition.position
        )
    columns = [_key_column(table, name, definition.position) for name in definition.columns]
    for position, column in enumerate(columns):
        if column in columns[:position]:
            raise QueryError(
                f'column "{column.name}" appears twice in {word} constraint', "42701", position=definition.position
            )
    for column in columns:
        require_order(column.type_oid)
    include = tuple(_key_column(table, name, definition.position).id for name in definition.include)
    what = "primary keys" if definition.primary else "unique constraints"
    expressions.refuse_virtual(table, {*include, *(column.id for column in columns)}, what)
    schema = schema_of(ddl, table)
    taken = [index.name for index in table.indexes] + [table.name]
    if definition.name is not None:
        if definition.name in taken or ddl.catalog.relation_in(schema, definition.name) is not None:
            raise QueryError(f'relation "{definition.name}" already exists', "42P07")
        if definition.name in table.constraint_names():
            raise duplicate_constraint(definition.name, table.name)
        name = definition.name
    else:
        if definition.primary:
            label = object_names(table.name, None, "pkey")
        else:
            label = object_names(table.name, "_".join(definition.columns + definition.include), "key")
        name = ddl.free_name(schema, label, {*taken, *table.constraint_names()})
    if definition.primary:
        for column in columns:
            _check_key_not_null(table, column)
            table = replace_column(table, replace(column, not_null=True))
    oid = TableId(await ddl.new_oid())
    index = Index(
        id=oid,
        name=name,
        number=oid,
        columns=tuple(with_order(ddl, table, IndexColumn(c.id, type_oid=c.type_oid)) for c in columns),
        unique=not definition.deferrable,
        constraint=True,
        constraint_oid=await ddl.new_oid(),
        include=include,
        state=state,
        deferrable=definition.deferrable,
        initially_deferred=definition.initially_deferred,
        declared_primary=definition.primary,
        nulls_not_distinct=definition.nulls_not_distinct,
    )
    check_nondeterministic(ddl, table, index)
    check_unique(table, index)
    return with_index(table, index)


def places_rows(table: Table, definition: KeyDefinition) -> bool:
    """Whether this key will be part of the row key.

    If a primary key is deferrable or has a nondeterministic collation, rows keep their hidden row numbers instead.
    """
    collations = [column.collation for column in visible_columns(table) if column.name in definition.columns]
    return definition.primary and not definition.deferrable and not any(map(is_nondeterministic, collations))


def _check_key_not_null(table: Table, column: Column) -> None:
    own = column.not_null_constraint
    if own is not None and (own.no_inherit or not own.validated):
        mark = "NO INHERIT" if own.no_inherit else "NOT VALID"
        raise QueryError(
            f'cannot create primary key on column "{column.name}"',
            "55000",
            detail=f'The constraint "{own.name}" on column "{column.name}" of table "{table.name}", marked {mark},'
            " is incompatible with a primary key.",
        )


def with_index(table: Table, index: Index) -> Table:
    """Add a secondary index."""
    return replace(table, indexes=(*table.indexes, index))


def replace_index(table: Table, index: Index) -> Table:
    """Replace the index that has the same id."""
    return replace(table, indexes=tuple(index if one.id == index.id else one for one in table.indexes))


def _key_column(table: Table, name: str, position: int) -> Column:
    column = column_named(table, name)
    if column is None:
        if name in SYSTEM_COLUMNS:
            raise QueryError("index creation on system columns is not supported", "0A000")
        raise QueryError(f'column "{name}" named in key does not exist', "42703", position=position)
    return column


def require_order(type_oid: int, method: str = "btree") -> None:
    """Raise 42704 or 0A000 if values of the type cannot be keys of a btree or hash index."""
    if can_be_key(type_oid) or type_oid in RECORD_OIDS:
        return  # as in PostgreSQL, an unsortable field fails only when a value is indexed
    found = type_by_oid(type_oid)
    if default_class(method, type_oid) is not None:
        raise unsupported(f"a {method} index over type {found.display}")
    raise QueryError(
        f'data type {found.display} has no default operator class for access method "{method}"',
        "42704",
        hint="You must specify an operator class for the index or define a default operator class for the data type.",
    )


def duplicate_constraint(name: str, table: str) -> QueryError:
    """Build the error for a duplicate constraint name."""
    return QueryError(f'constraint "{name}" for relation "{table}" already exists', "42710")


# ---- checks --------------------------------------------------------------------------------------


async def add_check(ddl: Ddl, table: Table, definition: CheckDefinition) -> Table:
    """Add a CHECK constraint. Raises: 42710, 42804, and binding errors."""
    if definition.name in table.constraint_names():
        raise duplicate_constraint(definition.name, table.name)
    return with_text_order(ddl, table, replace(table, checks=(*table.checks, await new_check(ddl, table, definition))))


async def new_check(ddl: Ddl, table: Table, definition: CheckDefinition) -> Check:
    """Build a CHECK from its definition. Raises: 42804, 42P16, and binding errors."""
    if definition.expression is not None:
        text, used = expressions.check(ddl, table, definition.expression)
    else:
        assert definition.text is not None, "a check has an expression"
        text, used = definition.text, frozenset()
    name = definition.name
    if name is None:
        column = next(c.name for c in table.columns if c.id in used) if len(used) == 1 else None
        name = _first_free_name(object_names(table.name, column, "check"), table.constraint_names())
    if definition.no_inherit and table.partitioning is not None:
        raise QueryError(f'cannot add NO INHERIT constraint to partitioned table "{table.name}"', "42P16")
    validated = definition.validated and definition.enforced
    return Check(await ddl.new_oid(), name, text, validated, definition.no_inherit, definition.enforced)


async def restate_check(ddl: Ddl, table: Table, definition: CheckDefinition) -> Table:
    """Merge a local CHECK with the inherited one of that name.

    The local one may be ENFORCED when the parent's is not.
    """
    local = await new_check(ddl, table, definition)
    inherited = next(check for check in table.checks if check.name == local.name)
    if inherited.enforced and not local.enforced:
        raise _conflict(table, inherited, "NOT ENFORCED")
    if local.enforced and not inherited.enforced:
        merged = replace(inherited, enforced=True, validated=local.validated)
        table = replace(table, checks=tuple(merged if check is inherited else check for check in table.checks))
    merge_check(ddl, table, local)
    return table


def weakness(own: Check, inherited: Check) -> str:
    """The clause that makes a table's CHECK weaker than its parent's, or '' if there is none."""
    if inherited.enforced and not own.enforced:
        return "NOT ENFORCED"
    return "NOT VALID" if inherited.validated and not own.validated else ""


def _conflict(table: Table, own: Check, reason: str) -> QueryError:
    return QueryError(f'constraint "{own.name}" conflicts with {reason} constraint on relation "{table.name}"', "42P17")


def merge_check(ddl: Ddl, table: Table, other: Check) -> Check:
    """Check that the table's CHECK can be merged with `other` of the same name, where one of them is inherited.

    Returns the table's CHECK. Raises: 42710 if their expressions differ; 42P17 if either is NO INHERIT, or if the
    table's is NOT VALID or NOT ENFORCED while `other` is not.
    """
    existing = next((check for check in table.checks if check.name == other.name), None)
    if existing is None or not expressions.are_alike(ddl, table, existing.expression, other.expression):
        raise duplicate_constraint(other.name, table.name)
    reason = "non-inherited" if existing.no_inherit else "inherited" if other.no_inherit else weakness(existing, other)
    if reason:
        raise _conflict(table, existing, reason)
    ddl.notice(f'merging constraint "{existing.name}" with inherited definition')
    return existing


def _first_free_name(candidates: Iterable[str], used: set[str]) -> str:
    return next(name for name in candidates if name not in used)


# ---- foreign keys --------------------------------------------------------------------------------


async def add_foreign_key(ddl: Ddl, table: Table, definition: ForeignKeyDefinition, extras: Extras) -> Table:
    """Add a foreign key, and record the updated target in `extras`. Raises: 42830, 42804, 42P01, 42703."""
    columns = [_referencing_column(table, name) for name in definition.columns]
    target = _target(ddl, table, definition, extras)
    if target.temporary_session != table.temporary_session:
        kind = "temporary" if table.temporary_session else "permanent"
        raise QueryError(f"constraints on {kind} tables may reference only {kind} tables", "42P16")
    target_columns = _target_columns(ddl, target, definition)
    if len(columns) != len(target_columns):
        raise QueryError("number of referencing and referenced columns for foreign key disagree", "42830")
    names = table.constraint_names()
    if definition.name is not None and definition.name in names:
        raise duplicate_constraint(definition.name, table.name)
    name = definition.name or _first_free_name(object_names(table.name, "_".join(definition.columns), "fkey"), names)
    for column in columns:
        if column.generated is not None:
            _check_generated(definition)
    expressions.refuse_virtual(table, {column.id for column in columns}, "foreign key constraints")
    key = ForeignKey(
        oid=await ddl.new_oid(),
        name=name,
        columns=tuple(c.id for c in columns),
        target=target.id,
        target_columns=tuple(c.id for c in target_columns),
        on_delete=definition.on_delete,
        on_update=definition.on_update,
        match_full=definition.match_full,
        deferrable=definition.deferrable,
        initially_deferred=definition.initially_deferred,
        validated=definition.validated,
        enforced=definition.enforced,
        delete_columns=_delete_columns(table, columns, definition),
    )
    check_key_columns(ddl, table, key, target)
    check_referable(ddl, target)
    if target.id != table.id:
        require_references(ddl, target, key.target_columns)
    table = replace(table, foreign_keys=(*table.foreign_keys, key))
    if target.id == table.id:
        return replace(table, referenced_by=_with(table.referenced_by, table.id))
    extras.targets[target.id] = replace(
        target, referenced_by=_with(target.referenced_by, table.id), version=target.version + 1
    )
    return table


def check_key_columns(ddl: Ddl, source: Table, key: ForeignKey, target: Table) -> None:
    """Raises: 42804 or 42P21 unless a foreign key can compare its columns with the referenced ones."""
    check_comparable(source, key, target, ddl.catalog, ddl.store.coordinator.cluster_version)
    if ddl.catalog.database.postgresql_version < 18:
        return
    for own, other in zip(key.columns, key.target_columns, strict=True):
        collations = {column_of(source, own).collation, column_of(target, other).collation}
        if len(collations) > 1 and any(map(is_nondeterministic, collations)):
            detail = "If either collation is nondeterministic, then both collations have to be the same."
            raise QueryError(f'foreign key constraint "{key.name}" cannot be implemented', "42P21", detail=detail)


def _delete_columns(table: Table, columns: list[Column], definition: ForeignKeyDefinition) -> tuple[int, ...]:
    chosen = []
    for name in definition.delete_columns:
        column = _referencing_column(table, name)
        if column not in columns:
            raise QueryError(f'column "{name}" referenced in ON DELETE SET action must be part of foreign key', "42P10")
        if column.id not in chosen:
            chosen.append(column.id)
    return tuple(chosen)


def _with(ids: tuple[TableId, ...], added: TableId) -> tuple[TableId, ...]:
    return ids if added in ids else (*ids, added)


def _check_generated(definition: ForeignKeyDefinition) -> None:
    for word, action in (("DELETE", definition.on_delete), ("UPDATE", definition.on_update)):
        if action in "nd" or (word == "UPDATE" and action == "c"):
            raise QueryError(
                f"invalid ON {word} action for foreign key constraint containing generated column",
                "42601",
            )


def _referencing_column(table: Table, name: str) -> Column:
    column = column_named(table, name)
    if name in SYSTEM_COLUMNS:
        raise QueryError("system columns cannot be used in foreign keys", "0A000")
    if column is None:
        raise QueryError(f'column "{name}" referenced in foreign key constraint does not exist', "42703")
    return column


def _target(ddl: Ddl, table: Table, definition: ForeignKeyDefinition, extras: Extras) -> Table:
    schema = schema_of(ddl, table)
    schema_name = definition.target.get("schemaname")
    if definition.target["relname"] == table.name and schema_name in (None, schema.name):
        resolved = ddl.catalog.relation(schema_name, table.name, ddl.search_path)
        if resolved is None or resolved.id == table.id:
            return table
    found = find_existing(ddl, definition.target)
    if not isinstance(found, Table):
        raise QueryError(f'referenced relation "{found.name}" is not a table', "42809")
    return extras.targets.get(found.id, found)


def _target_columns(ddl: Ddl, target: Table, definition: ForeignKeyDefinition) -> list[Column]:
    if not definition.target_columns:
        key = primary_key(target)
        if key is None or not is_valid(ddl.catalog, target, key):
            raise QueryError(f'there is no primary key for referenced table "{target.name}"', "42704")
        if key.deferrable:
            raise QueryError(f'cannot use a deferrable primary key for referenced table "{target.name}"', "55000")
        by_id = {c.id: c for c in target.columns}
        return [by_id[part.column_id] for part in key.columns]
    columns = [_referencing_column(target, name) for name in definition.target_columns]
    ids = sorted(c.id for c in columns)
    for index in target.indexes:
        plain = all(part.column_id and part.expression is None for part in index.columns)
        if (
            index.is_unique_key
            and plain
            and is_valid(ddl.catalog, target, index)
            and sorted(part.column_id for part in index.columns) == ids
        ):
            return columns
    if any(
        index.deferrable and not index.exclusion and sorted(part.column_id for part in index.columns) == ids
        for index in target.indexes
    ):
        raise QueryError(f'cannot use a deferrable unique constraint for referenced table "{target.name}"', "55000")
    raise QueryError(
        f'there is no unique constraint matching given keys for referenced table "{target.name}"',
        "42830",
    )
