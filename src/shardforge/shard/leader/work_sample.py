"""A sample of a leader's work, from which the gain of a split is predicted (`cluster/forecast.py`). PURE.

A commit stays whole in it, because a cut through a transaction makes both halves work for it.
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
"""Of a piece with more keys, this many stand for all."""


class Piece(NamedTuple):
    """Keys that were read or locked together, or one commit."""

    keys: list[bytes]
    """They are sorted. Those of a commit are the written ones."""
    weight: float
    """For how many keys each stands."""
    locked: list[bytes] | None = None
    """The sorted keys that a commit's transaction holds. None: it is no commit."""


class WorkSample:
    """Some of the pieces of work since it was made. Each piece has the same chance."""

    def __init__(self) -> None:
        self._random = Random(1)  # the same in every run of the simulator
        self._seen = 0
        self._kept: list[tuple[int, Piece]] = []

    def add_requests(self, keys: Sequence[bytes]) -> None:
        """Note keys that are read or locked."""
        self._add(keys, None)

    def add_commit(self, keys: Sequence[bytes], locked: Iterable[bytes]) -> None:
        """Note the written and the locked keys of a transaction."""
        self._add(keys, locked)

    def _add(self, keys: Sequence[bytes], locked: Iterable[bytes] | None) -> None:
        self._seen += 1
        place = len(self._kept) if len(self._kept) < PIECES_MAX else self._random.randrange(self._seen)
        if place >= PIECES_MAX or not keys:
            return
        some = self._random.sample(keys, KEYS_MAX) if len(keys) > KEYS_MAX else keys
        held = None if locked is None else _sorted_rows(islice(locked, KEYS_MAX))
        self._kept[place : place + 1] = [(self._seen, Piece(_sorted_rows(some), len(keys) / len(some), held))]

    def pieces(self) -> list[Piece]:
        """The sample, the oldest piece first."""
        return [piece for _, piece in sorted(self._kept, key=lambda kept: kept[0])]


def _sorted_rows(keys: Iterable[bytes]) -> list[bytes]:
    """A claim continues another key, and no cut may lie inside that one."""
    return sorted([key for key in keys if not is_claim(key)])
