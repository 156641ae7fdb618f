"""Ensures that only one cluster at a time writes backups to a destination.

Otherwise a restore could return another cluster's data, and `prune` could delete this cluster's backups.

    cluster-000001, cluster-000002, ...   one *claim* per owning cluster; the last is the current owner

A claim is a new file, which only one writer can create. So two clusters never both succeed, and no file is overwritten.
A destination of an earlier release has no claim, and goes to the next cluster that writes to it.

A backup calls `admit` before it starts, and `check_claim` before it writes its manifest. A *take-over* is an operator's
request to replace another cluster's claim. Each claim has a `Lineage`, which identifies the history of commits that the
backups belong to. `held` is the cluster's own record of its backups at the destination.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from itertools import count
from typing import Final

import msgspec

from shardforge.backup.archive import Archive, Backup
from shardforge.backup.cluster import Held
from shardforge.backup.keys import ORIGINAL, MissingKey
from shardforge.backup.layout import CLAIMS, claim_name, last_claim_in
from shardforge.backup.lineage import Lineage
from shardforge.errors import QueryError
from shardforge.ids import Timestamp
from shardforge.txn.feeds.protected_timestamps import DELETIONS_SECONDS

_REMEMBERED_US: Final = int(DELETIONS_SECONDS * 1e6) // 4
"""The period for which a cluster is sure to remember its newest backup, as a difference of timestamps.

It is a fraction of the record's lifetime, because timestamps can advance more slowly than wall-clock time.
"""
_HINT: Final = (
    "Give each cluster its own destination. If this cluster has replaced the other one, as after a restore,"
    " make one backup with `shardforge backup create --take-over`."
    " If the other one has replaced this one, stop the writes here with `shardforge standby demote --no-backup`."
)

log = logging.getLogger("shardforge.backup")


class Claim(msgspec.Struct, frozen=True):
    """A cluster's claim to a destination."""

    cluster: str
    """The owner's cluster id. Empty if the node was of release 0.4.0, which does not report the id.

    Any cluster may then claim the destination.
    """
    lineage: Lineage = Lineage()
    key: str = ORIGINAL
    """The id of the encryption key. A new claim is written when the key changes.

    So the old key is not needed to read the claim, and a writer that lacks the new key stops.
    """


class ForeignDestinationError(QueryError):
    """The destination belongs to another cluster. Retrying does not help."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "55000", hint=_HINT)


async def admit(archive: Archive, backups: Sequence[Backup], held: Held, *, take_over: bool) -> tuple[int, Lineage]:
    """Check that a cluster may write to a destination, and return the number and lineage of its claim.

    `backups` must have been listed before `held` was taken. Raises ForeignDestinationError.
    """
    claim_number, last = await _last_claim(archive, backups, needs_key=not take_over)
    owner = last.cluster
    if take_over:
        _check_order(backups, held.timestamp)
    elif owner and owner != held.cluster:
        raise ForeignDestinationError(f"the destination holds the backups of another cluster, {owner}")
    elif _clone_has_backed_up(backups, held):
        raise ForeignDestinationError("this cluster's destination has a backup that was made by a copy of its disks")
    elif backups and not owner and not (held.last or held.full):
        log.warning("claiming a destination whose backups have no cluster id and are unknown to this cluster")
    claim = Claim(held.cluster, _lineage(last, backups, held, take_over=take_over), archive.codec.key)
    if claim == last and claim_number:
        return claim_number, last.lineage
    await _write_claim(archive, claim_number + 1, claim)
    return claim_number + 1, claim.lineage


def _lineage(last: Claim, backups: Sequence[Backup], held: Held, *, take_over: bool) -> Lineage:
    """Return the lineage of an admitted cluster. It is a new one unless the cluster remembers the last backup."""
    owned = [backup for backup in backups if backup.cluster and backup.cluster == last.cluster]
    has_forgotten = any(backup.until > max(held.newest, last.lineage.began) for backup in owned)
    if not take_over and not has_forgotten:
        return last.lineage
    if last.cluster == held.cluster:
        return Lineage(held.timestamp, last.lineage.ancestors)
    if held.newest >= max(1, last.lineage.began):  # a recovered cluster remembers the backups of its predecessor
        return last.lineage.inherited(last.cluster, held.timestamp)
    return Lineage(held.timestamp)


async def inherit(
    archive: Archive, backups: Sequence[Backup], cluster: str, now: Timestamp, predecessors: Collection[str]
) -> None:
    """Claim a destination that one of the cluster's predecessors owns, without making a backup.

    `now` is a timestamp of this cluster. Raises ForeignDestinationError if a third cluster owns the destination.
    """
    claim_number, last = await _last_claim(archive, backups)
    owner = last.cluster
    if claim_number and owner == cluster:
        return
    if owner not in ("", cluster, *predecessors):
        raise ForeignDestinationError(
            f"the destination now belongs to a cluster that this one has not followed, {owner}"
        )
    _check_order(backups, now)
    await _write_claim(archive, claim_number + 1, Claim(cluster, last.lineage.inherited(owner, now), archive.codec.key))


async def _write_claim(archive: Archive, number: int, claim: Claim) -> None:
    await archive.write(claim_name(number), claim, once=True)
    found = await archive.document(claim_name(number), Claim)
    if not isinstance(found, Claim) or found.cluster != claim.cluster:
        raise ForeignDestinationError("another cluster has just claimed the destination")


async def owner_of(archive: Archive) -> str:
    """Return the id of the cluster that owns a destination, or an empty string if none is recorded."""
    archive.listed_claim = last_claim_in(await archive.place.names(start=CLAIMS))
    _, last = await _last_claim(archive, ())
    return last.cluster or (await _last_claim(archive, await archive.backups()))[1].cluster


async def check_claim(archive: Archive, claim: int, cluster: str) -> None:
    """Raise ForeignDestinationError if another cluster has claimed the destination since `admit` returned `claim`."""
    for number in count(claim + 1):
        later = await archive.document(claim_name(number), Claim)
        if isinstance(later, MissingKey):
            raise _missing_key_error(later)
        if not isinstance(later, Claim):
            return
        if later.cluster != cluster:
            raise ForeignDestinationError(f"cluster {later.cluster} has taken over the destination")


async def is_owner(archive: Archive, backups: Sequence[Backup], held: Held) -> bool:
    """Whether a cluster definitely owns a destination. Writes nothing. `backups` must be listed before `held`."""
    _, last = await _last_claim(archive, backups)
    return last.cluster == held.cluster and not _clone_has_backed_up(backups, held)


async def _last_claim(archive: Archive, backups: Sequence[Backup], *, needs_key: bool = True) -> tuple[int, Claim]:
    """Return the last claim and its number. If the claim is lost, it is reconstructed from the newest backup."""
    last: Claim | str | None = None
    for number in count(max(0, archive.listed_claim - 1)):
        found = await archive.document(claim_name(number + 1), Claim)
        if found is None:
            break
        if isinstance(found, str) and number >= archive.listed_claim:
            # Some stores deny the read of a missing object, so only a listing proves that this claim exists.
            archive.listed_claim = last_claim_in(await archive.place.names(start=CLAIMS))
            if number >= archive.listed_claim:
                break
        last = found
    if isinstance(last, Claim):
        return number, last
    if isinstance(last, MissingKey) and needs_key:
        raise _missing_key_error(last)
    reconstructed = (Claim(one.cluster, one.lineage, one.key) for one in reversed(backups) if one.cluster)
    return number, next(reconstructed, Claim(""))


def _missing_key_error(reason: MissingKey) -> QueryError:
    hint = "Add that key. If it is lost, make one backup with `shardforge backup create --take-over`."
    return QueryError(f"the key of the destination has been changed: {reason}", "28P01", hint=hint)


def _clone_has_backed_up(backups: Sequence[Backup], held: Held) -> bool:
    """Whether a clone of this cluster has made a backup: it has our cluster id, but is newer than any of ours."""
    recent = max(held.newest, held.timestamp - _REMEMBERED_US)
    return any(backup.cluster == held.cluster and backup.until > recent for backup in backups)


def _check_order(backups: Sequence[Backup], now: Timestamp) -> None:
    """Check that the new owner's backups will sort last, because a restore picks the latest timestamp."""
    if backups and backups[-1].until >= now:
        message = f"backup {backups[-1].id} is in the future by this cluster's clock"
        raise QueryError(message, "55000", hint="Correct the clocks, or choose another destination.")
