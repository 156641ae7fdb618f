"""Samples a leader's requests, to predict the benefit of a split (`cluster/forecast.py`) or find hot tenants. PURE.

A commit is sampled as a unit, because a split that divides a transaction makes both halves work for it.

Source: Vitter, Random sampling with a reservoir, 1985 (algorithm R).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from random import Random
from typing import Final, NamedTuple

from shardforge.shard.locks.claims import is_claim

PIECES_MAX: Final = 512
KEYS_MAX: Final = 64
"""A sampled unit of work (a *piece*) with more keys keeps only a random sample of this size."""


class SampledRequest(NamedTuple):
    """One sampled unit of work: keys that were read or locked together, or one commit."""

    keys: list[bytes]
    """The keys in order. For a commit, these are the written keys."""
    weight: float
    """The number of actual keys that each sampled key represents."""
    locked: list[bytes] | None = None
    """The sorted keys that a committing transaction has locked, or None if the piece is not a commit."""


class WorkSample:
    """A uniform random sample of the work since the sample was created."""

    def __init__(self) -> None:
        self._random = Random(1)  # fixed seed, so that simulator runs are deterministic
        self._seen = 0
        self._kept: list[tuple[int, SampledRequest]] = []

    def add_requests(self, keys: Sequence[bytes]) -> None:
        """Record keys that are read or locked."""
        self._add(keys, None)

    def add_commit(self, keys: Sequence[bytes], locked: Iterable[bytes]) -> None:
        """Record the written and the locked keys of a transaction."""
        self._add(keys, locked)

    def _add(self, keys: Sequence[bytes], locked: Iterable[bytes] | None) -> None:
        self._seen += 1
        slot = len(self._kept) if len(self._kept) < PIECES_MAX else self._random.randrange(self._seen)
        if slot >= PIECES_MAX or not keys:
            return
        some = self._random.sample(keys, KEYS_MAX) if len(keys) > KEYS_MAX else keys
        held = None if locked is None else _sorted_rows(islice(locked, KEYS_MAX))
        self._kept[slot : slot + 1] = [(self._seen, SampledRequest(_sorted_rows(some), len(keys) / len(some), held))]

    def pieces(self) -> list[SampledRequest]:
        """Return the sample, oldest piece first."""
        return [piece for _, piece in sorted(self._kept, key=lambda kept: kept[0])]

    def requests(self) -> list[tuple[bytes, float]]:
        """Return the sampled keys, each with the number of actual requests that it represents."""
        scale = self._seen / PIECES_MAX if len(self._kept) == PIECES_MAX else 1.0
        return [(key, scale * piece.weight) for _, piece in self._kept for key in piece.keys]


def _sorted_rows(keys: Iterable[bytes]) -> list[bytes]:
    """Sort keys, omitting those of claims (`locks/claims.py`).

    A claim's key extends another key, and a split point must not fall inside that other key.
    """
    return sorted([key for key in keys if not is_claim(key)])
