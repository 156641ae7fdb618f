"""Running float sums from which means, variances and regressions are computed. PURE.

They are accumulated with the Youngs-Cramer algorithm, as in PostgreSQL, so that results are rounded identically.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from shardforge.sql.types import float_arithmetic


class Moments:
    """Count, sum and sum of squared deviations of floats (float8_accum)."""

    __slots__ = ("count", "squares", "sum")

    def __init__(self) -> None:
        self.count = 0.0
        self.sum = 0.0
        self.squares = 0.0

    def step(self, value: float) -> Moments:
        """Accumulate one value."""
        before = self.count
        previous_sum = self.sum
        self.count = count = before + 1.0
        self.sum = total = previous_sum + value
        if before > 0.0:
            deviation = value * count - total
            self.squares += deviation * deviation / (count * before)
            if math.isinf(total) or math.isinf(self.squares):
                if not math.isinf(previous_sum) and not math.isinf(value):
                    raise float_arithmetic.overflow()
                self.squares = math.nan
        elif math.isnan(value) or math.isinf(value):
            self.squares = math.nan
        return self

    def mean(self) -> float | None:
        """Return the mean, or None if there are no values."""
        return self.sum / self.count if self.count else None

    def spread(self, *, sample: bool, root: bool) -> float | None:
        """Return the variance, or the standard deviation if `root` is set. None if there are too few values."""
        divisor = self.count - 1.0 if sample else self.count
        if divisor <= 0.0:
            return None
        return math.sqrt(self.squares / divisor) if root else self.squares / divisor


class Regression:
    """Sums of two variables and their squared and mixed deviations (float8_regr_accum)."""

    __slots__ = ("count", "sum_x", "sum_y", "xx", "xy", "yy")

    def __init__(self) -> None:
        self.count = self.sum_x = self.sum_y = self.xx = self.yy = self.xy = 0.0

    def step(self, y: float, x: float) -> Regression:
        """Accumulate one pair."""
        before, sum_x, sum_y = self.count, self.sum_x, self.sum_y
        self.count = count = before + 1.0
        self.sum_x += x
        self.sum_y += y
        if before > 0.0:
            from_x, from_y = x * count - self.sum_x, y * count - self.sum_y
            scale = 1.0 / (count * before)
            self.xx += from_x * from_x * scale
            self.yy += from_y * from_y * scale
            self.xy += from_x * from_y * scale
            self._check_overflow(x, y, sum_x, sum_y)
        else:
            if not math.isfinite(x):
                self.xx = self.xy = math.nan
            if not math.isfinite(y):
                self.yy = self.xy = math.nan
        return self

    def _check_overflow(self, x: float, y: float, sum_x: float, sum_y: float) -> None:
        sums = (self.sum_x, self.sum_y, self.xx, self.yy, self.xy)
        if not any(map(math.isinf, sums)):
            return
        x_was_finite = not math.isinf(sum_x) and not math.isinf(x)
        y_was_finite = not math.isinf(sum_y) and not math.isinf(y)
        if (
            ((math.isinf(self.sum_x) or math.isinf(self.xx)) and x_was_finite)
            or ((math.isinf(self.sum_y) or math.isinf(self.yy)) and y_was_finite)
            or (math.isinf(self.xy) and x_was_finite and y_was_finite)
        ):
            raise float_arithmetic.overflow()
        if math.isinf(self.xx):
            self.xx = math.nan
        if math.isinf(self.yy):
            self.yy = math.nan
        if math.isinf(self.xy):
            self.xy = math.nan


def _correlation(s: Regression) -> float | None:
    if s.xx == 0 or s.yy == 0:
        return None
    return s.xy / math.sqrt(s.xx * s.yy)


def _r2(s: Regression) -> float | None:
    if s.xx == 0:
        return None
    return 1.0 if s.yy == 0 else (s.xy * s.xy) / (s.xx * s.yy)


REGRESSIONS: dict[str, tuple[int, Callable[[Regression], float | None]]] = {
    "regr_sxx": (1, lambda s: s.xx),
    "regr_syy": (1, lambda s: s.yy),
    "regr_sxy": (1, lambda s: s.xy),
    "regr_avgx": (1, lambda s: s.sum_x / s.count),
    "regr_avgy": (1, lambda s: s.sum_y / s.count),
    "covar_pop": (1, lambda s: s.xy / s.count),
    "covar_samp": (2, lambda s: s.xy / (s.count - 1.0)),
    "corr": (1, _correlation),
    "regr_r2": (1, _r2),
    "regr_slope": (1, lambda s: None if s.xx == 0 else s.xy / s.xx),
    "regr_intercept": (
        1,
        lambda s: None if s.xx == 0 else (s.sum_y - s.sum_x * s.xy / s.xx) / s.count,
    ),
}
"""Maps each two-variable aggregate to its minimum row count and its final function."""
