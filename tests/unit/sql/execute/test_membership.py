"""`= ANY(array)` and `<> ALL(array)`: a question to a set, with the answers of comparing one by one."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.expressions.membership import FEW
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array
from tests.inprocess import run

INT4_EQUAL, INT4_ARRAY = 65, 1007


class Number(int):
    """A number that counts its comparisons."""

    compared = 0

    def __eq__(self, other: object) -> bool:
        Number.compared += 1
        return int(self) == other

    __hash__ = int.__hash__


def test_a_long_array_is_not_compared_element_by_element() -> None:
    column, array = tree.Param(0, oids.INT4), tree.Param(1, INT4_ARRAY)
    function = compile_expression(tree.ScalarArrayOp(INT4_EQUAL, column, array, use_or=True), {})
    numbers = Array(tuple(Number(n) for n in range(10_000)))
    Number.compared = 0
    for value in range(0, 20_000, 10):
        context: Any = SimpleNamespace(params=(Number(value), numbers), eval=None, outer={})
        assert function((), context) is (value < 10_000)
    assert Number.compared <= 2_000


VALUES = [
    ("int4", ["1", "2", "3"], "4"),
    ("numeric", ["1.0", "2.50", "'NaN'"], "7"),
    ("float8", ["'-0'", "2.5", "'NaN'"], "7"),
    ("char(5)", ["'a'", "'b  '", "''"], "'z'"),
    ("interval", ["'1 month'", "'30 days'", "'24:00'"], "'1 year'"),
    ("timetz", ["'12:00+00'", "'13:00+01'", "'01:00+00'"], "'05:00+00'"),
    ("jsonb", ["'1'", "'1.0'", "'{\"a\": []}'"], "'7'"),
    ("text", ["'a'", "'b'", "''"], "'z'"),
]


async def test_long_and_short_arrays_give_the_same_answers(session) -> None:
    for name, values, other in VALUES:
        for asked in (*values, other, "NULL"):
            for listed in (values[:1], [*values[1:], "NULL"], [*values, "NULL"]):
                short = ", ".join(listed)
                long = ", ".join([short] + [other] * FEW) if asked != other else ", ".join([short] * 3 * FEW)
                for operation in ("= ANY", "<> ALL"):
                    # a subquery, so that the array is a value and not a list
                    one, many = (
                        f"({asked})::{name} {operation} ((SELECT ARRAY[{items}]::{name}[])::{name}[])"
                        for items in (short, long)
                    )
                    ((first, second),) = await run(session, f"SELECT {one}, {many}")
                    assert first is second, (one, first, second)
