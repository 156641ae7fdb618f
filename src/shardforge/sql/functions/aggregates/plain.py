"""Ordinary aggregate functions, each defined by an initial state, a transition step and a final function.

`aggregate(name, arg_types, result_type)` finds the implementation. Other modules of this package register theirs with
`@implements_aggregate(name)`. For a `strict` aggregate, the executor skips rows with a NULL argument. Ordered-set and
hypothetical-set aggregates are in `ordered_set`.

Float statistics use the Youngs-Cramer recurrence, as in PostgreSQL, so that results match digit for digit.

Source: PostgreSQL 15, src/backend/utils/adt/{numeric,float,int8,orderedsetaggs,array_userfuncs}.c.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import reduce
from itertools import chain
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, frozen
from shardforge.scheduler.yielding import each
from shardforge.sql.functions import bits
from shardforge.sql.functions.aggregates.moments import REGRESSIONS, Moments, Regression
from shardforge.sql.functions.comparison import nan_larger, nan_smaller, record_larger, record_smaller
from shardforge.sql.functions.contrib.vector import vector_function
from shardforge.sql.functions.datetime.intervals import interval_div, interval_pl
from shardforge.sql.functions.numbers import money
from shardforge.sql.functions.numbers.float_math import float4pl
from shardforge.sql.functions.numbers.integers import out_of_range
from shardforge.sql.functions.numbers.numeric import numeric_add, numeric_div
from shardforge.sql.functions.numbers.numeric_math import variance
from shardforge.sql.functions.registry import load
from shardforge.sql.types import float_arithmetic, oids
from shardforge.sql.types.collation.values import Order, comparable, key_type, value_key
from shardforge.sql.types.numeric import EXACT
from shardforge.sql.types.registry import is_array, sort_key
from shardforge.sql.types.values import Array


@dataclass(slots=True, frozen=True)
class AggregateImplementation:
    """One aggregate for one list of argument types. With `needs_context`, `init` takes the EvalContext."""

    init: Callable[..., Any]
    step: Callable[..., Any]
    final: Callable[..., Any]
    strict: bool = True
    needs_context: bool = False
    folds: bool = False
    """Whether the state stays about the size of one value.

    If not, and the result type is wide, the executor assumes that the state retains all input.
    """
    many: Callable[[Any, Sequence[Any]], Any] | None = None
    """An optional fast path that has the effect of calling `step` for each of several non-NULL values."""


type AggregateFactory = Callable[[tuple[int, ...], int], AggregateImplementation | None]
_factories: dict[str, AggregateFactory] = {}


def implements_aggregate(*names: str) -> Callable[[AggregateFactory], AggregateFactory]:
    """Register `factory(arg_types, result_type)` under these names. It returns None for unsupported types."""

    def register(factory: AggregateFactory) -> AggregateFactory:
        for name in names:
            assert name not in _factories, f"{name} is implemented twice"
            _factories[name] = factory
        return factory

    return register


def aggregate(name: str, arg_types: tuple[int, ...], result_type: int = 0) -> AggregateImplementation | None:
    """The implementation of an aggregate, or None. `arg_types` are the actual types."""
    load()
    factory = _factories.get(name)
    return None if factory is None else factory(arg_types, result_type)


def _identity(state: Any) -> Any:
    return state


def _nothing() -> None:
    return None


# ---------------------------------------------------------------- count, sum, avg


@implements_aggregate("count")
def _count(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del result_type
    if not arg_types:
        return AggregateImplementation(int, lambda state: state + 1, _identity)
    return AggregateImplementation(
        int, lambda state, value: state + 1, _identity, many=lambda state, values: state + len(values)
    )


def _bigint(total: int | None) -> int | None:
    if total is not None and not -(2**63) <= total < 2**63:
        raise out_of_range("bigint")
    return total


def _add_first(state: Any, value: Any) -> Any:
    return value if state is None else state + value


def _add_all(state: Any, values: Sequence[int]) -> int:
    return sum(values) if state is None else sum(values, state)


@implements_aggregate("sum")
def _sum(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation | None:
    del result_type
    oid = arg_types[0]
    if oid in (oids.INT2, oids.INT4):
        return AggregateImplementation(_nothing, _add_first, _bigint, many=_add_all)
    if oid == oids.INT8:
        return AggregateImplementation(
            _nothing, _add_first, lambda total: None if total is None else Decimal(total), many=_add_all
        )
    if oid == oids.NUMERIC:
        return _folded(numeric_add)
    if oid in (oids.VECTOR, oids.HALFVEC):
        return _folded(vector_function("add", oid))
    if oid == oids.FLOAT8:
        return _folded(float_arithmetic.add)
    if oid == oids.FLOAT4:
        return _folded(float4pl)
    if oid == oids.INTERVAL:
        return _folded(interval_pl)
    if oid == oids.MONEY:
        return _folded(money.add)
    return None


def _folded(combine: Callable[[Any, Any], Any]) -> AggregateImplementation:
    def step(state: Any, value: Any) -> Any:
        return value if state is None else combine(state, value)

    def many(state: Any, values: Sequence[Any]) -> Any:
        return reduce(combine, values) if state is None else reduce(combine, values, state)

    return AggregateImplementation(_nothing, step, _identity, folds=True, many=many)


@implements_aggregate("avg")
def _avg(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation | None:
    del result_type
    oid = arg_types[0]
    if oid in (oids.INT2, oids.INT4, oids.INT8):
        return AggregateImplementation(
            lambda: (0, 0),
            lambda state, value: (state[0] + 1, state[1] + value),
            lambda state: numeric_div(Decimal(state[1]), Decimal(state[0])) if state[0] else None,
            many=lambda state, values: (state[0] + len(values), sum(values, state[1])),
        )
    if oid in (oids.VECTOR, oids.HALFVEC):
        return AggregateImplementation(
            _nothing, vector_function("sum_with", oid), vector_function("mean", oid), folds=True
        )
    if oid == oids.NUMERIC:
        return AggregateImplementation(
            lambda: (0, Decimal(0)),
            lambda state, value: (state[0] + 1, numeric_add(state[1], value)),
            lambda state: numeric_div(state[1], Decimal(state[0])) if state[0] else None,
            many=lambda state, values: (state[0] + len(values), reduce(numeric_add, values, state[1])),
        )
    if oid in (oids.FLOAT4, oids.FLOAT8):
        return AggregateImplementation(Moments, Moments.step, Moments.mean)
    if oid == oids.INTERVAL:
        return AggregateImplementation(
            lambda: (0, None),
            lambda state, value: (
                state[0] + 1,
                value if state[1] is None else interval_pl(state[1], value),
            ),
            lambda state: interval_div(state[1], float(state[0])) if state[0] else None,
        )
    return None


# ---------------------------------------------------------------- any_value, min, max


@implements_aggregate("any_value")
def _any_value(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del arg_types, result_type
    return _folded(lambda first, _: first)


@implements_aggregate("max")
def _max(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del result_type
    return _extreme(arg_types, operator.gt, nan_larger)


@implements_aggregate("min")
def _min(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del result_type
    return _extreme(arg_types, operator.lt, nan_smaller)


def _extreme(
    arg_types: tuple[int, ...], better: Callable[[Any, Any], bool], nan_aware: Callable[[Any, Any], Any]
) -> AggregateImplementation:
    """Build min or max."""
    oid = arg_types[0]
    if oid in (oids.FLOAT4, oids.FLOAT8, oids.NUMERIC):
        return _folded(nan_aware)
    if oid == oids.RECORD:
        return _folded(record_larger if better is operator.gt else record_smaller)
    key = sort_key(oid)
    if key is None:
        plain = _folded(lambda state, value: value if better(value, state) else state)
        best = max if better is operator.gt else min
        return replace(plain, many=lambda state, values: best(values) if state is None else best(state, *values))
    return _extreme_by(key, better)


def extreme_in(order: Order, oid: int, *, greatest: bool) -> AggregateImplementation:
    """Build max (if `greatest`) or min for values whose text is compared in the sort order `order`.

    The result is the value whose sort key the ordinary min or max would pick.
    """
    better, key = operator.gt if greatest else operator.lt, comparable(order, oid)
    if key_type(oid) == oids.RECORD:  # rows may differ in field types, which the record functions reject
        pick = record_larger if greatest else record_smaller
        return _extreme_by(value_key(order, oid), lambda new, old: pick(old, new) is new)
    assert key is not None, "an order has keys"
    return _extreme_by(key, better)


def _extreme_by(key: Callable[[Any], Any], better: Callable[[Any, Any], bool]) -> AggregateImplementation:
    """Build min or max of values that are compared by their keys."""

    def step(state: Any, value: Any) -> Any:
        candidate = key(value)
        return (candidate, value) if state is None or better(candidate, state[0]) else state

    return AggregateImplementation(_nothing, step, lambda state: None if state is None else state[1], folds=True)


# ---------------------------------------------------------------- booleans and bits


@implements_aggregate("bool_and", "every")
def _bool_and(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del arg_types, result_type
    return _folded(lambda state, value: state and value)


@implements_aggregate("bool_or")
def _bool_or(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del arg_types, result_type
    return _folded(lambda state, value: state or value)


def _bitwise(combine: Callable[[Any, Any], Any], of_strings: Callable[[str, str], str]) -> AggregateFactory:
    def factory(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation | None:
        del result_type
        if arg_types[0] == oids.BIT:
            return _folded(of_strings)
        return _folded(combine) if arg_types[0] in (oids.INT2, oids.INT4, oids.INT8) else None

    return factory


implements_aggregate("bit_and")(_bitwise(operator.and_, bits.bit_and))
implements_aggregate("bit_or")(_bitwise(operator.or_, bits.bit_or))
implements_aggregate("bit_xor")(_bitwise(operator.xor, bits.bit_xor))


# ---------------------------------------------------------------- strings and arrays


@implements_aggregate("string_agg")
def _string_agg(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del result_type
    joined: Callable[[list[Any]], Any] = _bytes_of if arg_types[0] == oids.BYTEA else _text_of

    def step(state: list[Any] | None, value: Any, delimiter: Any) -> list[Any] | None:
        if value is None:
            return state
        if state is None:
            return Pile((value,))
        if delimiter is not None:
            state.append(delimiter)
        state.append(value)
        return state

    return AggregateImplementation(_nothing, step, lambda state: None if state is None else joined(state), strict=False)


def _text_of(pieces: list[str]) -> str:
    return sliced.enclosed("", pieces, "", "")


def _bytes_of(pieces: list[bytes]) -> bytes:
    return sliced.joined([sliced.joined(some) for some in sliced.slices(pieces, sliced.TEXTS)])


def _append(state: list[Any] | None, value: Any) -> list[Any]:
    """Append the input to a list. The state is None before the first row."""
    if state is None:
        return Pile((value,))
    state.append(value)
    return state


COLLECTED: Final = "arguments of all rows"
"""The pseudo-aggregate that collects the input of user-defined aggregates. No function can have this name."""


@implements_aggregate(COLLECTED)
def _collected(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del arg_types, result_type

    def step(state: list[tuple[Any, ...]], *values: Any) -> list[tuple[Any, ...]]:
        state.append(values)
        return state

    return AggregateImplementation(Pile, step, frozen, strict=False)


@implements_aggregate("array_agg")
def _array_agg(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del result_type
    final = _stacked if is_array(arg_types[0]) or arg_types[0] in (oids.INT2VECTOR, oids.OIDVECTOR) else _array_of
    return AggregateImplementation(_nothing, _append, final, strict=False)


def _array_of(state: list[Any] | None) -> Array | None:
    return None if state is None else Array(state)


def _stacked(state: list[Array | None] | None) -> Array | None:
    if state is None:
        return None
    first = state[0]
    for item in each(state):
        if item is None:
            raise QueryError("cannot accumulate null arrays", "22004")
        if not item.dims:
            raise QueryError("cannot accumulate empty arrays", "2202E")
        assert first is not None, "tested above"
        if item.dims != first.dims:
            raise QueryError("cannot accumulate arrays of different dimensionality", "2202E")
    assert first is not None, "tested above"
    elements = chain.from_iterable(item.elements for item in state if item is not None)
    return Array(elements, (len(state), *first.dims), (1, *first.lower))


# ---------------------------------------------------------------- variance and regression


class _NumericMoments:
    """Exact count, sum and sum of squares (the accumulators of numeric)."""

    __slots__ = ("count", "squares", "sum")

    def __init__(self) -> None:
        self.count = 0
        self.sum: Any = 0
        self.squares: Any = 0

    def step(self, value: int) -> _NumericMoments:
        """Accumulate one integer."""
        self.count += 1
        self.sum += value
        self.squares += value * value
        return self

    def step_numeric(self, value: Any) -> _NumericMoments:
        """Accumulate one numeric."""
        self.count += 1
        self.sum = EXACT.add(self.sum, value)
        self.squares = EXACT.add(self.squares, EXACT.multiply(value, value))
        return self


def _variance(*, sample: bool, root: bool) -> AggregateFactory:
    def final_numeric(state: _NumericMoments) -> Any:
        return variance(state.count, Decimal(state.sum), Decimal(state.squares), sample=sample, root=root)

    def factory(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation | None:
        del result_type
        oid = arg_types[0]
        if oid in (oids.FLOAT4, oids.FLOAT8):
            return AggregateImplementation(Moments, Moments.step, lambda state: state.spread(sample=sample, root=root))
        if oid == oids.NUMERIC:
            return AggregateImplementation(_NumericMoments, _NumericMoments.step_numeric, final_numeric)
        return AggregateImplementation(_NumericMoments, _NumericMoments.step, final_numeric)

    return factory


implements_aggregate("variance", "var_samp")(_variance(sample=True, root=False))
implements_aggregate("stddev", "stddev_samp")(_variance(sample=True, root=True))
implements_aggregate("var_pop")(_variance(sample=False, root=False))
implements_aggregate("stddev_pop")(_variance(sample=False, root=True))


def _regression(rows_min: int, value: Callable[[Regression], float | None]) -> AggregateFactory:
    implementation = AggregateImplementation(
        Regression,
        Regression.step,
        lambda state: value(state) if state.count >= rows_min else None,
    )
    return lambda arg_types, result_type: implementation


for _name, (_rows_min, _value) in REGRESSIONS.items():
    implements_aggregate(_name)(_regression(_rows_min, _value))
implements_aggregate("regr_count")(
    lambda arg_types, result_type: AggregateImplementation(int, lambda state, y, x: state + 1, _identity)
)
