"""Lists and rewrites the stored expressions of a catalog object: defaults, checks, index expressions and so on.

These are spread over many fields of an object's definition (its descriptor). Code that tracks dependencies or rewrites
expressions uses this module, so that it need not know those fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Column, Domain, Routine, Table, View
from shardforge.sql.catalog.expressions.form import has_bindings
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.policies import queries_of
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.rules import Rule
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import Sharding

VALUE: Final = 1
"""The id of the column that represents VALUE while a domain's check is bound."""


def value_table(type_oid: int, typmod: int) -> Table:
    """A one-column table that represents the value that a domain's constraints check."""
    column = Column(VALUE, "value", type_oid, typmod)
    return Table(0, "", 0, (column,), (), Sharding("hash"), ())  # type: ignore[arg-type]


class ExpressionContext(NamedTuple):
    """The context of a stored expression: the table that it can reference, and the type of its target."""

    table: Table | None = None
    type: int = 0
    """The type of the column, domain or parameter that receives its value."""
    of_trigger: bool = False


type Changer = Callable[[str, ExpressionContext], str]


def texts_of(relation: Table | View) -> set[str]:
    """The stored expressions of a table's or view's columns, indexes and checks."""
    columns = [column for column in relation.columns if not column.dropped]
    texts = {column.default for column in columns} | {column.generated for column in columns}
    if isinstance(relation, Table):
        texts |= {part.expression for index in relation.indexes for part in index.columns}
        texts |= {index.predicate for index in relation.indexes} | {check.expression for check in relation.checks}
        texts |= {part.expression for part in relation.partitioning.columns} if relation.partitioning else set()
    return {text for text in texts if text}


def expressions_of(descriptor: Descriptor) -> set[str]:
    """The stored expressions of a table, view or domain, and a routine's defaults. Other objects have none."""
    if isinstance(descriptor, Routine):
        return {parameter.default for parameter in descriptor.parameters if parameter.default}
    if isinstance(descriptor, Domain):
        return {descriptor.default or "", *(check.expression for check in descriptor.checks)} - {""}
    return texts_of(descriptor) if isinstance(descriptor, Table | View) else set()


def all_expressions_of(descriptor: object) -> set[str]:
    """`expressions_of`, plus the conditions of triggers and publications and the expressions of statistics objects."""
    texts = expressions_of(descriptor) if isinstance(descriptor, Routine | Domain | Table | View) else set()
    if isinstance(descriptor, Table | View):
        texts.update(trigger.condition for trigger in descriptor.triggers if trigger.condition)
    elif isinstance(descriptor, ExtendedStatistics):
        texts.update(descriptor.expressions)
    elif isinstance(descriptor, Publication):
        texts.update(entry.condition for entry in descriptor.tables if entry.condition)
    return texts


def queries_in(descriptor: object) -> list[View | Rule | Routine]:
    """The views, rules, policy conditions and SQL-standard bodies in a descriptor. Each has its own `bindings`."""
    parts: list[View | Rule | Routine | None] = []
    if isinstance(descriptor, Table):
        conditions = (getattr(policy, field) for policy, field in queries_of(descriptor))
        parts = [descriptor.query, *descriptor.rules, *conditions]
    elif isinstance(descriptor, View):
        parts = [descriptor, *descriptor.rules]
    elif isinstance(descriptor, Routine) and descriptor.standard_body:
        parts = [descriptor]
    return [part for part in parts if part is not None]


def needs_version_0_7(descriptor: object) -> bool:
    """Whether an object has a stored expression that release 0.6.0 cannot read."""
    return any(map(has_bindings, all_expressions_of(descriptor)))


def with_expressions[D](descriptor: D, catalog: CatalogSnapshot, change: Changer) -> D:
    """Return the descriptor with `change` applied to each of its expressions (see `all_expressions_of`)."""

    def changed(part: Any, field: str, place: ExpressionContext) -> Any:
        text = getattr(part, field)
        return replace(part, **{field: change(text, place)}) if text else part

    def each(parts: tuple[Any, ...], field: str, place: ExpressionContext) -> tuple[Any, ...]:
        return tuple(changed(part, field, place) for part in parts)

    def column(old: Column, table: Table) -> Column:
        new = changed(
            changed(old, "default", ExpressionContext(None, old.type_oid)),
            "generated",
            ExpressionContext(table, old.type_oid),
        )
        return old if old.dropped else cast("Column", new)

    def index(old: Index, place: ExpressionContext) -> Index:
        return cast("Index", replace(changed(old, "predicate", place), columns=each(old.columns, "expression", place)))

    new: Any = descriptor
    if isinstance(new, Table | View):
        table = new if isinstance(new, Table) else new.as_table()
        triggers = each(new.triggers, "condition", ExpressionContext(table, of_trigger=True))
        new = replace(new, columns=tuple(column(one, table) for one in new.columns), triggers=triggers)
    if isinstance(new, Table):
        place, keys = ExpressionContext(cast("Table", descriptor)), new.partitioning
        new = replace(
            new,
            checks=each(new.checks, "expression", place),
            indexes=tuple(index(one, place) for one in new.indexes),
            partitioning=keys and replace(keys, columns=each(keys.columns, "expression", place)),
        )
    elif isinstance(new, Domain):
        checks = each(new.checks, "expression", ExpressionContext(value_table(new.type_oid, new.typmod)))
        new = replace(changed(new, "default", ExpressionContext(None, new.type_oid)), checks=checks)
    elif isinstance(new, Routine):
        new = replace(
            new, parameters=tuple(changed(p, "default", ExpressionContext(None, p.type_oid)) for p in new.parameters)
        )
    elif isinstance(new, ExtendedStatistics):
        place = ExpressionContext(catalog.table_by_id(new.table))
        new = replace(new, expressions=tuple(change(text, place) for text in new.expressions))
    elif isinstance(new, Publication):
        entries = (changed(one, "condition", ExpressionContext(catalog.table_by_id(one.table))) for one in new.tables)
        new = replace(new, tables=tuple(entries))
    return cast("D", new)
