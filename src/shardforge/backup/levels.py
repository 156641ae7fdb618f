"""Decides which backups are merged next, and which backup a new one continues.

    level 2   |                                           |
    level 1                                               |          |          |
    level 0                                                                     | | | |     -> time

A *run* is a part of a chain without a gap: each backup has every change since the one before. `FAN_IN` backups of one
level in a run become one of the next level. So a run grows with the logarithm of its age, and so does the number of
times that a byte is written. A run that nothing continues any more is merged once more, whatever its length.
PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import groupby, takewhile
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.backup.archive import Backup

FAN_IN: Final = limits.declare(__name__, "FAN_IN", 16, small=2)
LAST_LEVEL: Final = 3
"""The level that the end of a closed run gets. A week of backups at ten seconds reaches no higher one."""
CHAIN_MAX: Final = max(6, FAN_IN * 3 // 2)
"""A chain ends with at most this many backups that were not merged. It has at most four times as many in all."""
CHANGES_SHARE: Final = 4
CHANGES_BYTES_MIN: Final = limits.declare(__name__, "CHANGES_BYTES_MIN", 1 << 30, small=2000)
"""A chain ends when its changes exceed both this size and that many times its full backup."""


class Merge(NamedTuple):
    """Backups of which each continues the one before, and the level of the backup that they become."""

    parts: Sequence[Backup]
    level: int


def next_merge(backups: Sequence[Backup], without: Collection[str] = (), cuts: Collection[int] = ()) -> Merge | None:
    """The merge of the lowest level that is due among the usable backups. `without`: folders that stay as they are.

    `cuts` are the timestamps from which unfinished full backups have every version. A merged backup that reached
    across one could not continue that full backup.
    """
    # Backups of release 0.4.0 name no cluster, so the moments of two clusters could not be told apart.
    runs = _runs([one for one in backups if one.cluster and not one.full and one.folder not in without], cuts)
    due = [merge for run in runs for merge in _due(run, is_closed=run[-1] is not backups[-1])]
    return min(due, key=lambda merge: merge.level, default=None)


def _runs(backups: Sequence[Backup], cuts: Collection[int]) -> list[list[Backup]]:
    """Where two backups continue the same one, the later one goes on with the run.

    A run ends with a backup that another run continues, as release 0.4.0 finds a base only by its id.
    """
    ends = {backup.base for backup in backups if backup.since > backup.after}
    ends |= {backup.id for backup in backups if any(backup.after < cut <= backup.until for cut in cuts)}
    by_id = {backup.id: backup for backup in backups}
    runs = []
    while by_id:
        run = [by_id.popitem()[1]]
        while (base := by_id.get(run[-1].base)) is not None and base.id not in ends and _follows(run[-1], base):
            run.append(by_id.pop(base.id))
        runs.append(run[::-1])
    return runs


def _follows(backup: Backup, base: Backup) -> bool:
    return backup.cluster == base.cluster and backup.since == backup.after <= base.until < backup.until


def _due(run: Sequence[Backup], *, is_closed: bool) -> Iterator[Merge]:
    groups = [list(group) for _, group in groupby(run, key=lambda backup: backup.level)]
    filled = [group for group in groups if len(group) >= FAN_IN]
    for group in filled:
        yield Merge(group[:FAN_IN], group[0].level + 1)
    end = list(takewhile(lambda backup: backup.level < LAST_LEVEL, reversed(run)))[: LAST_LEVEL * FAN_IN]
    if is_closed and not filled and len(end) > 1:
        yield Merge(end[::-1], LAST_LEVEL)


def is_outweighed(chain: Sequence[Backup]) -> bool:
    """Whether a full backup is due, because a restore would read too many changes."""
    return sum(backup.size for backup in chain[1:]) > max(CHANGES_SHARE * chain[0].size, CHANGES_BYTES_MIN)


def base_in(chain: Sequence[Backup]) -> Backup:
    """The backup of a chain that the next one continues.

    That is the last one while merges keep the chain short. Otherwise the next backup carries again what has changed in
    the last ones, back to one that spans much more time than they do. So a row is read again only a few times.
    """
    if len(chain) < CHAIN_MAX or (len(chain) < 4 * CHAIN_MAX and any(backup.level for backup in chain[-CHAIN_MAX:])):
        return chain[-1]
    place = max(0, len(chain) - CHAIN_MAX // 4 - 2)
    while place and chain[place].until - chain[place].after < 2 * (chain[-1].until - chain[place].until):
        place -= 1
    return chain[place]
