"""Implements CREATE, ALTER and DROP TRIGGER, and ALTER TABLE ... ENABLE and DISABLE TRIGGER.

Source: PostgreSQL 15, src/backend/commands/trigger.c (CreateTriggerFiringOn, EnableDisableTrigger).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.bind.tables import SYSTEM_COLUMNS
from shardforge.sql.bind.tree import ColumnRef
from shardforge.sql.bind.walk import nodes
from shardforge.sql.catalog.descriptors import Routine, Table, Trigger, View
from shardforge.sql.catalog.expressions.contexts import ExpressionContext
from shardforge.sql.catalog.kinds import unsupported_for
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.catalog.trigger_functions import trigger_function
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import environment, stores_bindings
from shardforge.sql.ddl.names import (
    checked_name,
    find_user_relation,
    lookup_name,
    strings,
)
from shardforge.sql.ddl.routines.functions import candidates
from shardforge.sql.ddl.tables.alter_constraints import switch_foreign_keys
from shardforge.sql.ddl.tables.partitions import pass_on
from shardforge.sql.pgdata import extension_of
from shardforge.sql.stored.expressions import NewExpression
from shardforge.sql.stored.former.writer import former_text
from shardforge.sql.stored.triggers import bind_condition
from shardforge.sql.types import oids
from shardforge.versions import ClusterVersion, too_early

_EVENTS: Final = {4: "i", 8: "d", 16: "u", 32: "t"}
_TIMINGS: Final = {0: "a", 2: "b", 64: "i"}


def _relation(ddl: Ddl, node: Node) -> Table | View:
    found = find_user_relation(ddl, node)
    if not isinstance(found, (Table, View)) or (isinstance(found, Table) and found.query is not None):
        raise QueryError(f'relation "{found.name}" cannot have triggers', "42809", detail=unsupported_for(found))
    return found


def _as_table(relation: Table | View) -> Table:
    return relation if isinstance(relation, Table) else relation.as_table()


def _function(ddl: Ddl, names: list[str]) -> Routine:
    """Resolve a trigger function, which takes no parameters. Raises: 42883, 42P17."""
    schema, name = lookup_name(ddl, names)
    for routine in candidates(ddl, schema, name):
        if not inputs(routine):
            if routine.result_type != oids.TRIGGER:
                raise QueryError(f"function {name} must return type trigger", "42P17")
            return routine
    built_in = trigger_function(name)
    if built_in is not None:
        extension = extension_of(built_in.id)
        schemas = [schema] if schema else ["pg_catalog", *ddl.search_path]
        if extension in ddl.catalog.sources(schemas) if extension else "pg_catalog" in schemas:
            return built_in
    raise QueryError(f"function {'.'.join(names)}() does not exist", "42883")


def _columns(table: Table, names: list[str]) -> tuple[int, ...]:
    found = []
    for name in names:
        column = next((c for c in table.columns if c.name == name and not c.dropped and not c.hidden), None)
        if column is None:
            raise QueryError(f'column "{name}" of relation "{table.name}" does not exist', "42703")
        if column.id in found:
            raise QueryError(f'column "{name}" specified more than once', "42701")
        found.append(column.id)
    return tuple(found)


def condition_text(ddl: Ddl, table: Table, node: Node, *, row: bool, timing: str, events: str) -> str:
    """Bind a WHEN clause and return its stored text. Raises: 42P17 or 0A000 if it reads what the event lacks."""
    new = NewExpression(node, ExpressionContext(table, oids.BOOL, of_trigger=True))
    bound, shown = bind_condition(environment(ddl, keep_conversions=True), table, new.node, table)
    columns = {shown[part.column] for part in nodes(bound) if isinstance(part, ColumnRef)}
    used = {alias for alias, _ in columns}
    if used and not row:
        raise QueryError("statement trigger's WHEN condition cannot reference column values", "42P17")
    for event, alias, word in (("i", "old", "INSERT"), ("d", "new", "DELETE")):
        if event in events and alias in used:
            raise QueryError(f"{word} trigger's WHEN condition cannot reference {alias.upper()} values", "42P17")
    if timing == "b":
        _check_new_row(table, {name for alias, name in columns if alias == "new"})
    if stores_bindings(ddl):
        return new.stored(ddl.catalog, bound)
    if any(name in SYSTEM_COLUMNS for _, name in columns):
        raise too_early("a system column in a trigger's WHEN condition", ClusterVersion.V0_7)
    return former_text(bound, shown, whole_rows=bool(shown))


def _check_kind(relation: Table | View, *, timing: str, row: bool, events: str) -> None:
    """Raise 42809 for a trigger that the kind of relation cannot have."""
    detail = ""
    if isinstance(relation, Table):
        if timing == "i":
            detail = "Tables cannot have INSTEAD OF triggers."
    elif timing != "i" and row:
        detail = "Views cannot have row-level BEFORE or AFTER triggers."
    elif "t" in events:
        detail = "Views cannot have TRUNCATE triggers."
    if detail:
        kind = "table" if isinstance(relation, Table) else "view"
        raise QueryError(f'"{relation.name}" is a {kind}', "42809", detail=detail)


def _check(trigger: Trigger, relation: Table | View) -> None:
    if trigger.row and "t" in trigger.events:
        raise QueryError("TRUNCATE FOR EACH ROW triggers are not supported", "0A000")
    if trigger.timing == "i":
        if not trigger.row:
            raise QueryError("INSTEAD OF triggers must be FOR EACH ROW", "0A000")
        if trigger.condition is not None:
            raise QueryError("INSTEAD OF triggers cannot have WHEN conditions", "0A000")
        if trigger.columns:
            raise QueryError("INSTEAD OF triggers cannot have column lists", "0A000")
    if not trigger.old_table and not trigger.new_table:
        return
    if isinstance(relation, View):
        detail = "Triggers on views cannot have transition tables."
        raise QueryError(f'"{relation.name}" is a view', "42809", detail=detail)
    if trigger.row and relation.partitioning is not None:
        detail = "ROW triggers with transition tables are not supported on partitioned tables."
        raise QueryError(f'"{relation.name}" is a partitioned table', "0A000", detail=detail)
    if trigger.row and (relation.bound is not None or (relation.inheritance and relation.inheritance.parents)):
        where = "inheritance children" if relation.bound is None else "partitions"
        raise QueryError(f"ROW triggers with transition tables are not supported on {where}", "0A000")
    if trigger.timing != "a":
        raise QueryError("transition table name can only be specified for an AFTER trigger", "42P17")
    if "t" in trigger.events:
        raise QueryError("TRUNCATE triggers with transition tables are not supported", "0A000")
    if len(trigger.events) > 1:
        raise QueryError("transition tables cannot be specified for triggers with more than one event", "0A000")
    if trigger.columns:
        raise QueryError("transition tables cannot be specified for triggers with column lists", "0A000")
    if trigger.new_table and trigger.events == "d":
        raise QueryError("NEW TABLE can only be specified for an INSERT or UPDATE trigger", "42P17")
    if trigger.old_table and trigger.events == "i":
        raise QueryError("OLD TABLE can only be specified for a DELETE or UPDATE trigger", "42P17")
    if trigger.old_table == trigger.new_table:
        raise QueryError("OLD TABLE name and NEW TABLE name cannot be the same", "42P17")


def refuse_row_transitions(table: Table, becomes: str, where: str) -> None:
    """Raise 0A000 if a table that is getting a parent has a row trigger with a transition table."""
    for trigger in table.triggers:
        if trigger.row and (trigger.old_table or trigger.new_table):
            raise QueryError(
                f'trigger "{trigger.name}" prevents table "{table.name}" from becoming {becomes}',
                "0A000",
                detail=f"ROW triggers with transition tables are not supported in {where}.",
            )


def _check_new_row(table: Table, names: set[str]) -> None:
    """Reject a BEFORE trigger's WHEN if these columns of NEW are not computed yet. Raises: 0A000, 42P17."""
    if not names.isdisjoint(SYSTEM_COLUMNS):
        raise QueryError("BEFORE trigger's WHEN condition cannot reference NEW system columns", "0A000")
    if any(column.generated is not None and not column.dropped and column.name in names for column in table.columns):
        raise QueryError("BEFORE trigger's WHEN condition cannot reference NEW generated columns", "42P17")


async def create_trigger(ddl: Ddl, node: Node) -> str:
    """CREATE [OR REPLACE] [CONSTRAINT] TRIGGER."""
    relation = await ddl.lock(_relation(ddl, node["relation"]), TableLockMode.SHARE_ROW_EXCLUSIVE)
    table = _as_table(relation)
    name = checked_name(node["trigname"])
    row = bool(node.get("row"))
    events = "".join(letter for bit, letter in _EVENTS.items() if node["events"] & bit)
    timing = _TIMINGS[node.get("timing", 0)]
    _check_kind(relation, timing=timing, row=row, events=events)
    condition = None
    if "whenClause" in node:
        condition = condition_text(ddl, table, node["whenClause"], row=row, timing=timing, events=events)
    transitions = {bool(t.get("isNew")): t["name"] for t in _transitions(node)}
    referenced = _relation(ddl, node["constrrel"]).id if "constrrel" in node else 0
    trigger = Trigger(
        oid=0,
        name=name,
        routine=_function(ddl, strings(node["funcname"])).id,
        timing=timing,
        events=events,
        row=row,
        columns=_columns(table, strings(node.get("columns", []))),
        condition=condition,
        arguments=tuple(strings(node.get("args", []))),
        old_table=transitions.get(False, ""),
        new_table=transitions.get(True, ""),
        constraint=bool(node.get("isconstraint")),
        deferrable=bool(node.get("deferrable")),
        initially_deferred=bool(node.get("initdeferred")),
        constraint_table=referenced,
    )
    _check(trigger, relation)
    old = next((t for t in table.triggers if t.name == name), None)
    if node.get("replace") and trigger.constraint:
        raise QueryError("CREATE OR REPLACE CONSTRAINT TRIGGER is not supported", "0A000")
    if old is not None:
        _check_replaced(ddl, table, old, allowed=bool(node.get("replace")))
    trigger = replace(trigger, oid=await ddl.new_oid() if old is None else old.oid)
    if ddl.ctx.access is not None:
        ddl.ctx.access.check((Need("f", trigger.routine, "X"),))
    others = tuple(t for t in table.triggers if t is not old)
    with ddl.permitted():  # the TRIGGER privilege is sufficient
        await _put(ddl, relation, [*others, trigger])
        if node.get("replace"):
            await _make_room(ddl, table, trigger, None if old is None else old.oid)
    await pass_on(ddl, replace(table, triggers=others))
    return "CREATE TRIGGER"


def _check_replaced(ddl: Ddl, table: Table, old: Trigger, *, allowed: bool) -> None:
    """Raise 42710 unless the existing trigger `old` may be replaced."""
    what = f'trigger "{old.name}" for relation "{table.name}"'
    if not allowed:
        raise QueryError(f"{what} already exists", "42710")
    if _cloned_from(ddl, table, old) is not None:
        raise QueryError(f"{what} is an internal or a child trigger", "42710")
    if old.constraint:
        raise QueryError(f"{what} is a constraint trigger", "42710")


async def _make_room(ddl: Ddl, table: Table, new: Trigger, replaced: int | None) -> None:
    """Remove the partitions' triggers that `new` replaces: clones of the old trigger, and any with the same name."""
    for found in partitions_of(ddl.catalog, table):
        partition = await ddl.lock(found, TableLockMode.SHARE_ROW_EXCLUSIVE)
        own = next((t for t in partition.triggers if t.name == new.name and (new.row or t.parent == replaced)), None)
        if own is not None:
            if own.constraint:
                _check_replaced(ddl, partition, own, allowed=True)
            await _put(ddl, partition, [t for t in partition.triggers if t is not own])
        await _make_room(ddl, partition, new, None if own is None else own.oid)


def _cloned_from(ddl: Ddl, table: Table | View, trigger: Trigger) -> Table | None:
    """The partitioned table from which a trigger was cloned, or None if it is the table's own."""
    parent = None if isinstance(table, View) or table.bound is None else ddl.catalog.table_by_id(table.bound.parent)
    return parent if parent is not None and any(t.oid == trigger.parent for t in parent.triggers) else None


def _transitions(node: Node) -> Iterable[dict[str, Any]]:
    for item in node.get("transitionRels", []):
        transition = item["TriggerTransition"]
        if not transition.get("isTable"):
            raise QueryError(
                "ROW variable naming in the REFERENCING clause is not supported",
                "0A000",
                hint="Use OLD TABLE or NEW TABLE for naming transition tables.",
            )
        yield transition


async def _put[Owner: Table | View](ddl: Ddl, relation: Owner, triggers: Iterable[Trigger]) -> Owner:
    return await ddl.revise(relation, triggers=tuple(triggers))


def _named(table: Table | View, name: str) -> Trigger:
    found = next((t for t in table.triggers if t.name == name), None)
    if found is None:
        raise QueryError(f'trigger "{name}" for table "{table.name}" does not exist', "42704")
    return found


async def rename_trigger(ddl: Ddl, node: Node, name: str) -> None:
    """Rename a trigger and its clones in the table's partitions."""
    table = await ddl.lock_exclusively(_relation(ddl, node["relation"]))
    old = _named(table, node["subname"])
    parent = _cloned_from(ddl, table, old)
    if parent is not None:
        raise QueryError(
            f'cannot rename trigger "{old.name}" on table "{table.name}"',
            "XX000",
            hint=f'Rename the trigger on the partitioned table "{parent.name}" instead.',
        )
    await _rename(ddl, table, old, name)


async def _rename(ddl: Ddl, table: Table | View, old: Trigger, name: str) -> None:
    if any(t.name == name for t in table.triggers):
        raise QueryError(f'trigger "{name}" for relation "{table.name}" already exists', "42710")
    await _put(ddl, table, [replace(t, name=name) if t is old else t for t in table.triggers])
    for partition in partitions_of(ddl.catalog, table) if isinstance(table, Table) else ():
        for trigger in partition.triggers:
            if trigger.parent == old.oid:
                locked = await ddl.lock_exclusively(partition)
                await _rename(ddl, locked, _named(locked, trigger.name), name)


ENABLED: Final = {
    "AT_EnableTrig": "O",
    "AT_EnableAlwaysTrig": "A",
    "AT_EnableReplicaTrig": "R",
    "AT_DisableTrig": "D",
    "AT_EnableTrigAll": "O",
    "AT_DisableTrigAll": "D",
    "AT_EnableTrigUser": "O",
    "AT_DisableTrigUser": "D",
}
"""The value of pg_trigger.tgenabled that each ALTER TABLE command sets."""


async def enable_triggers(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute ALTER TABLE ... ENABLE or DISABLE TRIGGER. ALL also affects foreign key checks."""
    kind, chosen = command["subtype"], _selected_triggers(table, command)
    changed = await _put(ddl, table, [replace(t, enabled=ENABLED[kind]) if t in chosen else t for t in table.triggers])
    if not kind.endswith("All"):
        return changed
    return await switch_foreign_keys(ddl, changed, command)


def _selected_triggers(table: Table, command: Node) -> Sequence[Trigger]:
    if "sources" in command:
        return [trigger for trigger in table.triggers if trigger.parent in command["sources"]]
    return [_named(table, command["name"])] if "name" in command else table.triggers


def switch_for_partitions(table: Table, command: Node) -> Node:
    """Adapt an ENABLE or DISABLE TRIGGER command for the table's partitions, where it applies to the clones."""
    return {**command, "sources": [trigger.oid for trigger in _selected_triggers(table, command)]}
