"""Decides which backups to merge next, and which backup becomes the base of a new one.

    level 2   |                                           |
    level 1                                               |          |          |
    level 0                                                                     | | | |     -> time

An incremental backup builds on a *base*, and the bases form a *chain* back to a full backup. A restore reads the whole
chain, so the module `merging` keeps it short. A backup covers the commits in (`after`, `until`], but has every version
only from `since` on. So `since > after` is a gap in the recovery points.

A *run* is a gapless part of a chain: each backup has every change since the previous one. `FAN_IN` backups of one level
in a run are merged into one backup of the next level. So the length of a run, and the number of times that a byte is
rewritten, grow with the logarithm of the run's age. A run that no backup extends any more is *closed*, and is merged
one last time regardless of its length.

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
"""The level of the final merge of a closed run. A week of backups at ten-second intervals reaches no higher level."""
CHAIN_MAX: Final = max(6, FAN_IN * 3 // 2)
"""The maximum number of unmerged backups at the end of a chain. The whole chain has at most four times as many."""
CHANGES_RATIO: Final = 4
CHANGES_BYTES_MIN: Final = limits.declare(__name__, "CHANGES_BYTES_MIN", 1 << 30, small=2000)
"""A full backup is due when a chain's changes exceed both this size and `CHANGES_RATIO` times its full backup."""


class Merge(NamedTuple):
    """Consecutive backups of a chain, and the level of the backup that they are merged into."""

    parts: Sequence[Backup]
    level: int


def next_merge(backups: Sequence[Backup], excluded: Collection[str] = (), cuts: Collection[int] = ()) -> Merge | None:
    """Return the lowest-level merge that is due among the usable backups. `excluded` lists folders to exclude.

    A full backup can run concurrently with incremental ones, and then becomes the base of the one that spans it. `cuts`
    has the `since` of each running full backup. A backup that was merged across a cut could not have that base.
    """
    # Backups of release 0.4.0 have no cluster id, so a merge could mix the recovery points of two clusters.
    runs = _runs([one for one in backups if one.cluster and not one.full and one.folder not in excluded], cuts)
    due = [merge for run in runs for merge in _due_merges(run, is_closed=run[-1] is not backups[-1])]
    return min(due, key=lambda merge: merge.level, default=None)


def _runs(backups: Sequence[Backup], cuts: Collection[int]) -> list[list[Backup]]:
    """Group backups into runs. If two backups have the same base, the later one extends the run.

    A run ends at a backup that is the base of another run, because release 0.4.0 finds a base only by its id.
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


def _due_merges(run: Sequence[Backup], *, is_closed: bool) -> Iterator[Merge]:
    groups = [list(group) for _, group in groupby(run, key=lambda backup: backup.level)]
    full_groups = [group for group in groups if len(group) >= FAN_IN]
    for group in full_groups:
        yield Merge(group[:FAN_IN], group[0].level + 1)
    tail = list(takewhile(lambda backup: backup.level < LAST_LEVEL, reversed(run)))[: LAST_LEVEL * FAN_IN]
    if is_closed and not full_groups and len(tail) > 1:
        yield Merge(tail[::-1], LAST_LEVEL)


def has_too_many_changes(chain: Sequence[Backup]) -> bool:
    """Whether a full backup is due, because a restore would read too many changes."""
    return sum(backup.size for backup in chain[1:]) > max(CHANGES_RATIO * chain[0].size, CHANGES_BYTES_MIN)


def base_in(chain: Sequence[Backup]) -> Backup:
    """Choose the backup in a chain that becomes the base of the next backup.

    The last backup is chosen, as long as merges keep the chain short. Otherwise an earlier backup is chosen, which
    shortens the chain, and the new backup repeats the changes of the skipped backups. The chosen backup must span at
    least twice as much time as the skipped ones together, so each row is read again only a few times.
    """
    if len(chain) < CHAIN_MAX or (len(chain) < 4 * CHAIN_MAX and any(backup.level for backup in chain[-CHAIN_MAX:])):
        return chain[-1]
    index = max(0, len(chain) - CHAIN_MAX // 4 - 2)
    while index and chain[index].until - chain[index].after < 2 * (chain[-1].until - chain[index].until):
        index -= 1
    return chain[index]
