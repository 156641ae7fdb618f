"""Limits the cardinality of metrics, since users control some label values, such as SQLSTATEs and object names."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

SERIES_MAX: Final = 200
OTHER: Final = "other"
"""The label value that aggregates all series beyond the limit."""
_IDS: Final = frozenset(("shard", "node", "source", "target"))
"""Labels that identify shards and nodes. They are not limited, because alerts need every series."""


def admitted[Key](series: Collection[Key], key: Key, overflow: Key) -> Key:
    """Return `key` if that series exists or there is room for it, and `overflow` otherwise."""
    return key if key in series or len(series) < SERIES_MAX else overflow


def exported(labels: Collection[str], samples: Mapping[tuple[str, ...], float]) -> dict[tuple[str, ...], float]:
    """Return the sorted series of a metric that is computed at each scrape, within the cardinality limit."""
    ordered = dict(sorted(samples.items()))
    if _IDS.issuperset(labels):
        return ordered
    limited: dict[tuple[str, ...], float] = {}
    for values, number in ordered.items():
        key = admitted(limited, values, (OTHER,) * len(values))
        limited[key] = limited.get(key, 0) + number
    return limited
