"""Reproduces PostgreSQL's rounding of averages inside DuckDB, using 128-bit integers.

An average that is only output is divided afterwards, in Python. One that the query compares, as in `HAVING avg(x) > 5`,
must be computed by DuckDB, and a different last digit could change the result.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Final

from shardforge.sql.columnar.values import Ratio, UnfitError, Value

_AVERAGE_SCALE: Final = 20
_AVERAGE_DIGITS: Final = 16
"""The minimum number of significant digits in a quotient."""


def average(ratio: Ratio) -> Value:
    """Translate an average that is compared, using PostgreSQL's `select_div_scale` and its rounding.

    The SQL raises an error in DuckDB if the value exceeds 128 bits. Raises UnfitError for any other kind of quotient.
    """
    if ratio.kind != "average":
        raise UnfitError("a quotient that is compared")
    total, count, scale = f"abs({ratio.dividend.sql})", ratio.divisor.sql, ratio.dividend.scale
    places = f"digits_of_quotient({total}, {count}, {scale})"
    units = f"({total} * {10 ** (scale or 0)})::HUGEINT * power_of_ten({places} - {scale})"
    rounded = f"((2 * {units} + {count}) // (2 * {count}::HUGEINT))"
    unit = f"{Decimal(1).scaleb(-_AVERAGE_SCALE):f}"
    value = f"({rounded} * power_of_ten({_AVERAGE_SCALE} - {places}))::DECIMAL(38,0) * {unit}"
    unfit = f"{places} > {_AVERAGE_SCALE} OR ({total} < 1 AND {total} > 0)"
    sql = f"CASE WHEN {unfit} THEN error('too many digits') ELSE sign({ratio.dividend.sql}) * ({value}) END"
    return Value(f"({sql})::DECIMAL(38,{_AVERAGE_SCALE})", _AVERAGE_SCALE, compared=True)


MACROS: Final = f"""
CREATE MACRO power_of_ten(n) AS (10::HUGEINT ** n)::HUGEINT;
CREATE MACRO groups_of_four(x) AS CASE {
    " ".join(f"WHEN x >= {10 ** (4 * groups)} THEN {groups}" for groups in range(6, 0, -1))
} ELSE 0 END;
CREATE MACRO digits_of_quotient(total, count, scale) AS greatest(scale, {_AVERAGE_DIGITS} - 4 * (
  groups_of_four(total) - groups_of_four(count)
  - CASE WHEN trunc(total)::HUGEINT // power_of_ten(4 * groups_of_four(total))
              <= count // power_of_ten(4 * groups_of_four(count)) THEN 1 ELSE 0 END));
"""
"""Macros that compute the scale that PostgreSQL gives an average.

PostgreSQL stores numerics in groups of four digits.
"""
