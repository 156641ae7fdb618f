"""Computes the statistics of one column or expression from its sampled values. PURE.

Source: PostgreSQL 15, src/backend/commands/analyze.c (compute_scalar_stats, analyze_mcv_list).
"""

from __future__ import annotations

import math
import struct
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any, Final

from msgspec.structs import replace

from shardforge.encoding import keys
from shardforge.encoding.storedtypes import kind_of
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.catalog.statistics import ColumnStatistics, value_codec
from shardforge.sql.statistics.distinct import Series, distinct_values
from shardforge.sql.types.collation.values import comparable
from shardforge.storage.rows import valuecodec

VALUE_BYTES_MAX: Final = 256
"""A longer value is counted, but is never stored as a common value or a histogram bound."""
_APPEARANCES_MIN: Final = 6
"""The minimum number of independent occurrences of a common value. With fewer, its frequency is mostly noise."""
_WIDTH_SAMPLE_SIZE: Final = 256
"""The approximate number of values from which the mean width is measured."""
_SELF_ORDERED: Final = frozenset(
    {"bool", "int2", "int4", "int8", "oid", "date", "time", "timestamp", "text", "bytea", "uuid", "enum"}
)
"""Python orders values of these types as their encoded keys sort, so they need no encoding to be compared."""


def tokens_of(type_oid: int, values: Sequence[Any]) -> Sequence[Any]:
    """Return hashable *tokens* for values. They preserve equality, and also order if the type has a histogram."""
    if kind_of(type_oid) in _SELF_ORDERED:
        return values
    encode = _key_encoder(type_oid) if _has_histogram(type_oid) else value_codec(type_oid).encode
    return [None if value is None else encode((value,)) for part in parts(values) for value in part]


def _has_histogram(type_oid: int) -> bool:
    """Whether a type gets a histogram.

    Document types do not, because range queries on them are rare, and their sort keys are slow to encode.
    """
    return keys.can_be_key(type_oid) and kind_of(type_oid) not in ("jsonb", "tsvector", "hstore")


def _key_encoder(type_oid: int) -> Callable[[Sequence[Any]], bytes]:
    return keys.key_encoder([(type_oid, False, False)])


def column_statistics(
    type_oid: int,
    blocks: Sequence[Series],
    originals: dict[Any, Any],
    target: int,
    *,
    independent: bool,
    order: str = "",
) -> ColumnStatistics:
    """Compute statistics from blocks of tokens, with at most `target` common values and histogram buckets.

    `originals` maps each token to its value. A token that is in no block can only become a histogram bound. `order` is
    the collation of the column's texts.
    """
    rows: dict[Any, float] = {}
    appearances: Counter[Any] = Counter()
    for values, weight, _ in each(blocks):
        counts = Counter(values)
        appearances.update(counts if independent else counts.keys())
        for token, count in counts.items():
            rows[token] = rows.get(token, 0.0) + count * weight
    total, nulls = sum(rows.values()), rows.pop(None, 0.0)
    if not rows:
        return ColumnStatistics(type_oid, 1.0 if total else 0.0, 0.0, 0)
    yield_point()
    distinct = distinct_values(blocks, independent=independent)
    width = _width(type_oid, blocks, originals)
    if not keys.can_be_key(type_oid):
        return ColumnStatistics(type_oid, nulls / total, distinct, width)
    short = {token: count for token, count in rows.items() if _is_short(token)}
    row_weight = total / sum(len(block.values) for block in blocks)
    common = _common(short, appearances, (total - nulls) / distinct, row_weight, target, whole=len(rows) >= distinct)
    others = {token: 0.0 for token in originals if token is not None and _is_short(token)} | short
    for token in common:
        del others[token]
    yield_point()
    bounds = _bounds(_sorted(others, originals, type_oid, order), others, target) if _has_histogram(type_oid) else []
    key, stored = _key_encoder(type_oid), value_codec(type_oid).encode
    return ColumnStatistics(
        type_oid,
        nulls / total,
        distinct,
        width,
        common_keys=tuple(key((originals[token],)) for token in common),
        common_shares=tuple(rows[token] / total for token in common),
        histogram_keys=tuple(key((originals[token],)) for token in bounds),
        common_values=tuple(stored((originals[token],)) for token in common),
        histogram_values=tuple(stored((originals[token],)) for token in bounds),
    )


def with_common_values(found: ColumnStatistics, shares: Sequence[tuple[Any, float]]) -> ColumnStatistics:
    """Replace the common values by (value, frequency) pairs imported from another server."""
    if not keys.can_be_key(found.type_oid):
        return found
    key, stored = _key_encoder(found.type_oid), value_codec(found.type_oid).encode
    kept = sorted((pair for pair in each(shares) if _is_short(stored(pair[:1]))), key=lambda pair: -pair[1])
    return replace(
        found,
        common_keys=tuple(key((value,)) for value, _ in kept),
        common_values=tuple(stored((value,)) for value, _ in kept),
        common_shares=tuple(share for _, share in kept),
    )


def with_bounds(found: ColumnStatistics, bounds: Sequence[Any]) -> ColumnStatistics:
    """Replace the histogram by one imported from another server.

    It is not re-sorted, as the planner sorts the bounds.
    """
    if not _has_histogram(found.type_oid):
        return found
    key, stored = _key_encoder(found.type_oid), value_codec(found.type_oid).encode
    kept = [(value,) for value in each(bounds) if _is_short(stored((value,)))]
    return replace(found, histogram_keys=tuple(map(key, kept)), histogram_values=tuple(map(stored, kept)))


def _is_short(token: Any) -> bool:
    return not isinstance(token, (str, bytes)) or len(token) <= VALUE_BYTES_MAX


def _width(type_oid: int, blocks: Sequence[Series], originals: dict[Any, Any]) -> int:
    fixed = valuecodec.fixed(type_oid)
    if fixed is not None:
        return struct.calcsize(f"<{fixed.code}")
    tokens = [token for block in blocks for token in block.values if token is not None]
    encode = valuecodec.variable(type_oid).encode
    sizes = [len(encode(originals[token])) for token in each(tokens[:: 1 + len(tokens) // _WIDTH_SAMPLE_SIZE])]
    return 1 + sum(sizes) // len(sizes)


def _common(
    rows: dict[Any, float], appearances: Counter[Any], mean: float, row_weight: float, target: int, *, whole: bool
) -> list[Any]:
    """Select the values that are significantly more common than `mean`, the mean number of rows per value.

    `whole` means that the sample contains every value of the table. If there are few values, all are then selected.
    """
    if whole and len(rows) <= target and sum(rows.values()) > len(rows):
        found = list(rows)
    elif row_weight <= 1:
        found = [token for token, count in rows.items() if count > mean]
    else:
        threshold = mean + 2.5 * math.sqrt(mean * row_weight)
        found = [token for token, count in rows.items() if count > threshold and appearances[token] >= _APPEARANCES_MIN]
    return sorted(found, key=lambda token: (-rows[token], token))[:target]


def _sorted(tokens: dict[Any, float], originals: dict[Any, Any], type_oid: int, order: str) -> list[Any]:
    key = comparable(order, type_oid) if order else None
    if key is None:
        return sorted(tokens)
    sort_keys = {token: key(originals[token]) for token in each(tokens)}
    return sorted(tokens, key=sort_keys.__getitem__)


def _bounds(ordered: list[Any], rows: dict[Any, float], target: int) -> list[Any]:
    """Return equi-depth histogram bounds, including the minimum and the maximum."""
    steps = min(target, len(ordered) - 1)
    if steps < 1:
        return []
    step, bounds = sum(rows.values()) / steps, [ordered[0]]
    for token, cumulative in zip(ordered, accumulate(map(rows.__getitem__, ordered)), strict=True):
        while len(bounds) < steps and cumulative > step * len(bounds):
            bounds.append(token)
    return [*bounds, ordered[-1]]
