"""Folds a trigger that only sets timestamp columns into its UPDATE, so that the UPDATE can use the fast paths.

    BEGIN NEW.changed := now(); RETURN NEW; END   and   UPDATE t SET n = 1   ->   UPDATE t SET n = 1, changed = now()

Such an assignment is called a stamp. `with_stamps` runs when an UPDATE is prepared, after binding. It appends the
stamps to the SET list, and gives the statement a private copy of the table descriptor without those triggers. The
private descriptor also keeps the plan from being reused for another tenant's table of the same structure, whose
triggers might call different functions.

Invariant: a stamp reads no row or variable, and has no side effects. It can read settings, so it is evaluated last.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from msgspec.structs import replace as replace_struct

from shardforge.errors import QueryError
from shardforge.sql.bind import BindEnvironment, bind_value, tree
from shardforge.sql.bind.definitions import BARE_SELECT
from shardforge.sql.bind.inheritance import is_whole
from shardforge.sql.bind.scope import Scope, Shared
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Routine, Table, Trigger
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.trigger_functions import function_for
from shardforge.sql.parse import checked, parse
from shardforge.sql.routines import syntax
from shardforge.sql.routines.conversion import cast
from shardforge.sql.routines.triggers import trigger_body

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot

SOURCE_MAX: Final = 1000
"""Maximum body length to examine. A longer body is unlikely to qualify, and parsing it would slow down planning."""
_CLOCKS: Final = (1299, 2647, 2648)
"""The pg_proc oids of now, transaction_timestamp and statement_timestamp."""
_NEW: Final = 0
"""The slot of NEW."""

type Stamp = tuple[int, Expression]
"""A column's attnum, and the value assigned to it."""


def with_stamps(update: tree.Update, environment: BindEnvironment, unrecorded: CatalogSnapshot) -> tree.Update:
    """Fold the statement's BEFORE triggers into it if they all consist of stamps. Otherwise return it unchanged.

    `unrecorded` is a view of the catalog that records no plan dependencies. The trigger functions are examined through
    it, because the plan must depend on them only if they are folded.
    """
    table = update.table
    firing = [one for one in table.triggers if "u" in one.events and one.enabled in ("O", "A")]
    before = sorted((one for one in firing if one.row and one.timing == "b"), key=lambda one: one.name)
    if not before or table.partitioning is not None or table.bound is not None or is_whole(table):
        return update
    if any(one.columns for one in firing):  # UPDATE OF depends on which columns the statement sets
        return update
    stamps: list[Stamp] = []
    for trigger in before:
        found = _stamps_of(trigger, table, environment, unrecorded)
        if found is None:
            return update
        stamps += found
    stamped = {attnum for attnum, _ in stamps}
    overwritten = [value for attnum, value in update.assignments if attnum in stamped]
    if len(stamped) < len(stamps) or not all(_may_be_skipped(value, update) for value in overwritten):
        return update
    for trigger in before:
        environment.catalog.routines.get(trigger.routine)  # record the plan's dependency on the function
    without_folded = replace_struct(table, triggers=tuple(one for one in firing if one not in before))
    assignments = (*[one for one in update.assignments if one[0] not in stamped], *stamps)
    return replace(
        update, table=without_folded, assignments=assignments, implied=frozenset(stamped - {*dict(update.assignments)})
    )


def _stamps_of(
    trigger: Trigger, table: Table, environment: BindEnvironment, unrecorded: CatalogSnapshot
) -> list[Stamp] | None:
    """A trigger's stamps. None if it does anything else, or has an error that only firing it should report."""
    try:
        known = unrecorded.routines.get(trigger.routine)
        routine = function_for(trigger, table.name) or (None if known is None else known.routine)
        if routine is None or trigger.condition is not None or not _is_plain(routine):
            return None
        block = trigger_body(routine, replace(environment, catalog=unrecorded), trigger, table).block
        if block is None or block.declared or block.handlers or not block.body or not _returns_new(block.body[-1]):
            return None
        stamps: list[Stamp] = []
        for statement in block.body[:-1]:
            stamp = _stamp(statement, table, environment) if isinstance(statement, syntax.Assign) else None
            if stamp is None:
                return None
            stamps.append(stamp)
    except QueryError:
        return None
    return stamps


def _is_plain(routine: Routine) -> bool:
    """Whether the routine is short PL/pgSQL that runs with its caller's role and settings.

    It must not contain a backslash, whose meaning depends on standard_conforming_strings. That setting is not part of
    the plan cache's key.
    """
    is_readable = routine.language == "plpgsql" and len(routine.source) <= SOURCE_MAX and "\\" not in routine.source
    return is_readable and not routine.security_definer and not routine.settings


def _returns_new(statement: syntax.Statement) -> bool:
    value = statement.value if isinstance(statement, syntax.Return) else None
    return value is not None and value.text.strip().lower() == "new" and value.names.find(["new"]) == (_NEW, [])


def _stamp(assign: syntax.Assign, table: Table, outer: BindEnvironment) -> Stamp | None:
    """Return the stamp for `NEW.column := time`, or None for any other assignment.

    The value is bound without variables, so a reference to a variable raises QueryError.
    """
    target = assign.target
    column = next((one for one in table.columns if (one.name,) == target.fields and not one.dropped), None)
    if target.slot != _NEW or target.subscripts or column is None or column.hidden or column.domain or column.generated:
        return None
    select = checked(parse(f"SELECT {assign.value.text}")[0]).node["SelectStmt"]
    if select.keys() - BARE_SELECT != {"targetList"} or len(select["targetList"]) != 1:
        return None
    environment = BindEnvironment(outer.catalog, outer.search_path, outer.settings)
    found = bind_value(select["targetList"][0]["ResTarget"]["val"], environment)
    if found is None or environment.needs.listed():
        return None
    value = cast(Scope(Shared(environment)), found.expression, column.type_oid, column.typmod)
    return (column.id, value) if _is_time(value) else None


def _is_time(value: Expression) -> bool:
    """Whether a value is computed only from the current time and constants, by built-in functions."""
    if isinstance(value, tree.Relabel | tree.LengthCoercion):
        return _is_time(value.arg)
    if not isinstance(value, tree.Call) or value.proc >= FIRST_USER_OID:
        return False
    operands = [one for one in value.args if not isinstance(one, tree.Const)]
    return value.proc in _CLOCKS or (value.volatile != "v" and bool(operands) and all(map(_is_time, operands)))


def _may_be_skipped(value: Expression, update: tree.Update) -> bool:
    """Whether a value that a stamp overwrites can be skipped: it has no side effects and cannot fail."""
    if isinstance(value, tree.ColumnRef):
        return value.column in update.old.values()  # any other column may be computed in FROM
    return isinstance(value, tree.Const | tree.Param) or (isinstance(value, tree.Call) and value.proc in _CLOCKS)
