"""Bounds the series of a metric, because users choose some label values: SQLSTATEs, and names of their objects."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

SERIES_MAX: Final = 200
OTHER: Final = "other"
"""The label value under which a full metric adds up its further series."""
_IDS: Final = frozenset(("shard", "node", "source", "target"))
"""Labels whose values are the cluster's own shards and nodes. Alerts need each of them."""


def admitted[Key](series: Collection[Key], key: Key, overflow: Key) -> Key:
    """The key under which a metric counts: its own if it has that series or room for it, and else `overflow`."""
    return key if key in series or len(series) < SERIES_MAX else overflow


def exported(labels: Collection[str], samples: Mapping[tuple[str, ...], float]) -> dict[tuple[str, ...], float]:
    """The series of a metric that is computed at each scrape, in order."""
    ordered = dict(sorted(samples.items()))
    if _IDS.issuperset(labels):
        return ordered
    kept: dict[tuple[str, ...], float] = {}
    for values, number in ordered.items():
        key = admitted(kept, values, (OTHER,) * len(values))
        kept[key] = kept.get(key, 0) + number
    return kept
