"""Implements the built-in trigger functions, such as tsvector_update_trigger and moddatetime.

PostgreSQL implements them in C. Here each trigger gets a generated PL/pgSQL body with its arguments inlined. For
example, `moddatetime(changed)` becomes `new.changed := now(); return new;`.

Source: PostgreSQL 15, src/backend/utils/adt/tsvector_op.c (tsvector_update_trigger) and trigfuncs.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Routine, Trigger
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal

_TSVECTOR_BY_NAME: Final = 3752
_TSVECTOR_BY_COLUMN: Final = 3753
_SUPPRESS_REDUNDANT: Final = 1291
_MODDATETIME: Final = 15770
"""The oid of the function of the extension moddatetime."""
_FUNCTIONS: Final = {
    "tsvector_update_trigger": _TSVECTOR_BY_NAME,
    "tsvector_update_trigger_column": _TSVECTOR_BY_COLUMN,
    "suppress_redundant_updates_trigger": _SUPPRESS_REDUNDANT,
    "moddatetime": _MODDATETIME,
}
_NAMES: Final = {oid: name for name, oid in _FUNCTIONS.items()}
_PG_CATALOG: Final = 11
_TRIGGER: Final = 2279


def trigger_function(name: str, source: str = "") -> Routine | None:
    """Look up a built-in trigger function by name."""
    oid = _FUNCTIONS.get(name)
    if oid is None:
        return None
    # Rows are compared as text, so distinct floats must print differently.
    settings = (("extra_float_digits", "3"),) if oid == _SUPPRESS_REDUNDANT else ()
    return Routine(oid, name, _PG_CATALOG, "plpgsql", source, result_type=_TRIGGER, settings=settings)


def function_name(trigger: Trigger) -> str | None:
    """The name of a trigger's function, if that is built in."""
    return _NAMES.get(trigger.routine)


def function_for(trigger: Trigger, table: str) -> Routine | None:
    """The function of a trigger on `table`, with the trigger's arguments inlined. None if it is not built in."""
    name = function_name(trigger)
    if name is None:
        return None
    if trigger.routine == _SUPPRESS_REDUNDANT:
        return trigger_function(name, _suppress_redundant_body(trigger, name))
    if trigger.routine == _MODDATETIME:
        return trigger_function(name, _moddatetime_body(trigger, name, table))
    if len(trigger.arguments) < 3:
        raise QueryError(f"{name}: arguments must be tsvector_field, ts_config, text_field1, ...", "22023")
    vector, config, *texts = trigger.arguments
    chosen = quote_literal(config) if trigger.routine == _TSVECTOR_BY_NAME else f"new.{quote_identifier(config)}"
    parts = ", ".join(f"new.{quote_identifier(text)}" for text in texts)
    body = f"new.{quote_identifier(vector)} := to_tsvector({chosen}, concat_ws(' ', {parts})); return new;"
    return trigger_function(name, f"begin {body} end")


def _moddatetime_body(trigger: Trigger, name: str, table: str) -> str:
    """The body that stores the modification time in a column."""
    if len(trigger.arguments) != 1:
        raise QueryError(f"{name} ({table}): A single argument was expected", "39P01")
    return f"begin new.{quote_identifier(trigger.arguments[0])} := now(); return new; end"


def _suppress_redundant_body(trigger: Trigger, name: str) -> str:
    """The body that skips the UPDATE of an unchanged row."""
    requirement = "before update" if trigger.timing != "b" else "for each row"
    allowed = str(trigger.timing == "b" and trigger.row).lower()
    return f"""
        begin
            if tg_op <> 'UPDATE' then
                raise '{name}: must be called on update' using errcode = '39P01';
            elsif not {allowed} then
                raise '{name}: must be called {requirement}' using errcode = '39P01';
            elsif old::text = new::text then
                return null;
            end if;
            return new;
        end"""
