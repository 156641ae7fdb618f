"""json_agg, jsonb_agg, json_object_agg and jsonb_object_agg, with their variants.

The `_strict` variants skip NULL values, and the `_unique` variants reject duplicate keys. The state holds the session's
settings, taken from the context at initialization, and the parts accumulated so far.

Source: PostgreSQL 16, section 9.21.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import ROWS
from shardforge.sql.functions.aggregates.plain import AggregateImplementation, implements_aggregate
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.build import is_list, key_text
from shardforge.sql.functions.json.constructors import add_unique_key, member_maker, null_key
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.json.codecs import ordered_object, quote
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList, list_of


class _State:
    __slots__ = ("has_rows", "keys", "parts", "settings")

    def __init__(self, ctx: EvalContext) -> None:
        self.settings = ctx.settings
        self.parts: list[Any] = []
        self.has_rows = False
        self.keys: set[str] | None = None

    def add(self, part: Any) -> None:
        if len(self.parts) == ROWS:  # switch early, because each part may be a large document
            self.parts = LongList(self.parts)
        self.parts.append(part)


def _array(result: int, arg_types: tuple[int, ...], _result_type: int, *, strict: bool) -> AggregateImplementation:
    oid = arg_types[0]
    make = member_maker(oid, result)
    breaks_lines = result == oids.JSON and (is_list(oid) or oid == oids.RECORD or types.is_row_type(oid))

    def step(state: _State, value: Any) -> _State:
        state.has_rows = True
        if value is not None or not strict:
            part = make(state.settings, value)
            state.add("\n " + part if breaks_lines and value is not None and state.parts else part)
        return state

    def final(state: _State) -> str | Jsonb | None:
        if not state.has_rows:
            return None
        if result == oids.JSON:
            return sliced.enclosed("[", state.parts, ", ", "]")
        return Jsonb(list_of(iter(state.parts)))  # copy, because a window keeps adding to the state

    return AggregateImplementation(_State, step, final, strict=False, needs_context=True)


def _object(
    result: int, arg_types: tuple[int, ...], _result_type: int, *, strict: bool, unique: bool, of_15: bool
) -> AggregateImplementation:
    key_type, make = arg_types[0], member_maker(arg_types[1], result)
    is_text = result == oids.JSON

    def step(state: _State, key: Any, value: Any) -> _State:
        if key is None:
            raise null_key() if is_text and not of_15 else QueryError("field name must not be null", "22023")
        state.has_rows = True
        name = key_text(state.settings, key_type, key)
        if unique:
            state.keys = state.keys or set()
            add_unique_key(state.keys, name, result)
        if value is not None or not strict:
            part = make(state.settings, value)
            state.add(f"{quote(name)} : {part}" if is_text else (name, part))
        return state

    def final(state: _State) -> str | Jsonb | None:
        if not state.has_rows:
            return None
        return sliced.enclosed("{ ", state.parts, ", ", " }") if is_text else Jsonb(ordered_object(state.parts))

    return AggregateImplementation(_State, step, final, strict=False, needs_context=True)


for _name, _oid in (("json", oids.JSON), ("jsonb", oids.JSONB)):
    for _strict in ("", "_strict"):
        implements_aggregate(f"{_name}_agg{_strict}")(partial(_array, _oid, strict=bool(_strict)))
        for _unique in ("", "_unique"):
            implements_aggregate(f"{_name}_object_agg{_unique}{_strict}")(
                partial(_object, _oid, strict=bool(_strict), unique=bool(_unique), of_15=not (_strict or _unique))
            )
implements_aggregate("json_objectagg")(partial(_object, oids.JSON, strict=False, unique=False, of_15=False))
