"""Implements CREATE TYPE ... AS ENUM, and adding and renaming enum labels.

Each label has a numeric value that never changes, so stored keys and rows never need rewriting. A label appended at the
end gets the last value plus one, and a label inserted between two others gets their midpoint. A gap between doubles can
be halved about fifty times. After that the insertion fails with 0A000, whereas PostgreSQL would renumber its labels.

Source: PostgreSQL 15, src/backend/commands/typecmds.c, src/backend/catalog/pg_enum.c.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Enum, EnumLabel
from shardforge.sql.catalog.usertypes import base_of
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import checked_name, duplicate_catalog_row, strings
from shardforge.sql.ddl.usertypes.common import altered_type, composites_over, creation_place, shown_type, type_oid
from shardforge.sql.types.registry import find_type

LABEL_BYTES_MAX = 63


async def create_enum(ddl: Ddl, node: Node) -> str:
    """CREATE TYPE ... AS ENUM."""
    schema, name = await creation_place(ddl, strings(node["typeName"]))
    name = checked_name(name)
    oid = ENUM_OIDS.start + 2 * await ddl.new_oid()
    labels: list[EnumLabel] = []
    for text in each(strings(node.get("vals", []))):
        _check_label(text)
        labels.append(EnumLabel(await ddl.new_oid(), text, float(len(labels) + 1)))
    _check_distinct(oid, labels)
    await ddl.put(Enum(oid, name, schema.id, tuple(labels), ddl.owner))
    return "CREATE TYPE"


def _check_label(text: str) -> None:
    if len(text.encode()) > LABEL_BYTES_MAX:
        raise QueryError(
            f'invalid enum label "{text}"',
            "42602",
            detail=f"Labels must be {LABEL_BYTES_MAX} bytes or less.",
        )


def _check_distinct(oid: int, labels: Sequence[EnumLabel]) -> None:
    for name, count in Counter([label.name for label in labels]).items():
        if count > 1:
            key = f"(enumtypid, enumlabel)=({oid}, {name})"
            raise duplicate_catalog_row("pg_enum", "pg_enum_typid_label_index", key)


# ---- labels --------------------------------------------------------------------------------------


async def alter_enum(ddl: Ddl, node: Node) -> str:
    """ALTER TYPE ... ADD VALUE and RENAME VALUE."""
    names = strings(node["typeName"])
    oid = type_oid(ddl, names)
    found = find_type(oid)
    if oid and (found is None or found.kind != "e"):
        raise QueryError(f"{shown_type(ddl, oid)} is not an enum", "42809")
    enum = await altered_type(ddl, names, Enum)
    neighbor, after = node.get("newValNeighbor"), bool(node.get("newValIsAfter"))
    if neighbor is None and not after:
        labels = _renamed(ddl, enum, node.get("oldVal", ""), node.get("newVal", ""))
    else:
        text = node.get("newVal", "")
        _check_label(text)
        if any(label.name == text for label in enum.labels):
            message = f'enum label "{text}" already exists'
            ddl.skip_existing(message, "42710", if_not_exists=bool(node.get("skipIfNewValExists")))
            return "ALTER TYPE"
        position, order = place_of(enum, neighbor, after=after)
        added = EnumLabel(await ddl.new_oid(), text, order)
        labels = (*enum.labels[:position], added, *enum.labels[position:])
    await ddl.revise(enum, labels=labels)
    return "ALTER TYPE"


def _position(enum: Enum, text: str) -> int:
    for position, label in enumerate(enum.labels):
        if label.name == text:
            return position
    raise QueryError(f'"{text}" is not an existing enum label', "22023")


def place_of(enum: Enum, neighbor: str | None, *, after: bool) -> tuple[int, float]:
    """Return (position, numeric value) for a new label. Raises: 22023; 0A000 if no value fits between its neighbors."""
    orders = [label.order for label in enum.labels]
    position = len(orders) if neighbor is None else _position(enum, neighbor) + after
    if not orders:
        return 0, 1.0
    if position == len(orders):
        return position, orders[-1] + 1
    if position == 0:
        return 0, orders[0] - 1
    low, high = orders[position - 1], orders[position]
    middle = (low + high) / 2
    if not low < middle < high:
        raise unsupported(f'another label between "{enum.labels[position - 1].name}" and "{neighbor}"')
    return position, middle


def _renamed(ddl: Ddl, enum: Enum, old: str, new: str) -> tuple[EnumLabel, ...]:
    _check_label(new)
    position = _position(enum, old)
    if any(label.name == new for label in enum.labels):
        raise QueryError(f'enum label "{new}" already exists', "42710")
    label = replace(enum.labels[position], name=new)
    _check_published(ddl, enum, label)
    return (*enum.labels[:position], label, *enum.labels[position + 1 :])


def _check_published(ddl: Ddl, enum: Enum, renamed: EnumLabel) -> None:
    """Raise 0A000 if reusing a label would make subscribers misread a value that this transaction has written.

    Changes are sent with the labels as of commit. An unknown label only stops a subscriber, but a label that moved to
    another value corrupts the subscriber's data.
    """
    committed = ddl.store.current(ddl.catalog.database.name).enum_by_id(enum.id)
    if committed is None or not any(one.name == renamed.name and one.id != renamed.id for one in committed.labels):
        return
    using = {enum.id} | composites_over(ddl, {enum.id})
    for table in filter(None, map(ddl.catalog.table_by_id, each(sorted(ddl.transaction.changed_published)))):
        if any(base_of(column.type_oid) in using for column in table.columns if not column.dropped):
            raise unsupported(
                f'reusing enum label "{renamed.name}" after a transaction has changed published table "{table.name}"',
                hint="Change the rows and the labels in separate transactions.",
            )
