"""The SQL functions of a random schema. Their attributes decide whether a planner may put a body in place of a call."""

from __future__ import annotations

from collections.abc import Iterator

from tests.combinations.schemas import Dice
from tests.plans.columns import NUMBERS, TEXTS, TIMES

ARGUMENT_TYPES = (*NUMBERS, *TEXTS, *TIMES)
"""The types that `same`, `upto` and `either` take."""
_SCALARS = {
    "same": ("bool", ["x = y", "x = y", "y = x", "x IS NOT DISTINCT FROM y", "y IS NULL OR x = y", "$1 = $2"]),
    "upto": ("bool", ["x <= y", "NOT x > y", "x < y OR x = y", "coalesce(x <= y, true)", "y IS NULL"]),
    "either": ("", ["coalesce(x, y)", "x", "CASE WHEN x > y THEN y ELSE x END", "nullif(x, y)", "greatest(x, y)"]),
}
"""By name: the type of the result, unless it is that of the arguments, and the bodies to choose from."""


def scalar_functions(dice: Dice) -> Iterator[str]:
    """The functions of two values. Each is polymorphic, or has a version for each type."""
    for name, (result, bodies) in _SCALARS.items():
        body, is_polymorphic = dice.choice(bodies), dice.chance(30)
        attributes = dice.choice(["IMMUTABLE", "IMMUTABLE", "STABLE", "VOLATILE"]) + dice.maybe(40, " STRICT")
        written = f"AS 'SELECT {body}'" if is_polymorphic or dice.chance(60) else f"RETURN {body}"
        for type_ in ["anycompatible"] if is_polymorphic else [one for one in ARGUMENT_TYPES if one != "varchar"]:
            head = f"{name}(x {type_}, y {type_}) RETURNS {result or type_}"
            yield f"CREATE FUNCTION {head} LANGUAGE sql {attributes} {written}"


def table_functions(dice: Dice, table: str) -> Iterator[str]:
    """The functions that read a table: `x_rows()`, `x_of(number)` and the scalar `x_value(number)`.

    None is volatile, because it would see the changes of its own statement, in an order that the plan decides.
    """
    column = dice.choice(["id", "r", "g", "a"])
    test = dice.choice([f"{column} = x"] * 3 + [f"x IS NULL OR {column} = x", f"{column} IS NOT DISTINCT FROM $1"])
    endings = ["", "", "", " ORDER BY a, id", " ORDER BY id DESC LIMIT 7"]
    bodies = {
        f"{table}_rows() RETURNS SETOF {table}": f"SELECT * FROM {table}{dice.choice(endings)}",
        f"{table}_of(x numeric) RETURNS SETOF {table}": f"SELECT * FROM {table} WHERE {test}{dice.choice(endings)}",
        f"{table}_value(x numeric) RETURNS int8": dice.choice(
            [f"SELECT b FROM {table} WHERE {test} ORDER BY id", f"SELECT count(*) FROM {table} WHERE {test}"]
        ),
    }
    for head, body in bodies.items():
        attributes = f"STABLE{dice.maybe(35, ' STRICT')}{dice.maybe(15, ' SECURITY DEFINER')}"
        written = f"AS '{body}'" if dice.chance(65) else f"BEGIN ATOMIC {body}; END"
        yield f"CREATE FUNCTION {head} LANGUAGE sql {attributes} {written}"
