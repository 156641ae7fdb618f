"""Defines the names of the objects that we write to a destination. PURE.

Objects with any other name are not ours, and are never deleted.

    shardforge-backup.json              the header: format number, destination id and salt (`header`)
    cluster-000001                      a claim: the cluster that may write here (`ownership`)
    20261218T140307.123456Z/started     the record needed to resume an unfinished backup (`started`)
    20261218T140307.123456Z/000001.sfb  a data file (`blocks`)
    20261218T140307.123456Z/header      a copy of the header, in a full backup
    20261218T140307.123456Z/manifest    the `archive.Backup`, as JSON
    20261218T140307.123456Z/merged-01-5e1f09c2-20261218T140307.123456Z/
                                        files and manifest of a merged backup with this last part (`merging`)
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

HEADER: Final = "shardforge-backup.json"
CLAIMS: Final = "cluster-"
_FOLDER: Final = re.compile(r"(\d{8}T\d{6}\.\d{6}Z)(?:/merged-(\d\d)-\w+-\1)?")
_BACKUP_OBJECT: Final = re.compile(rf"{_FOLDER.pattern}/(?:started|header|manifest|\d{{6,}}(?:_[0-9a-f]+)?\.sfb)")
_CLAIM: Final = re.compile(rf"{CLAIMS}(\d{{6}})")


def is_backup_object(name: str) -> bool:
    """Whether a backup or a merge can write an object with exactly this name."""
    return _BACKUP_OBJECT.fullmatch(name) is not None


def level_of(folder: str) -> int | None:
    """Return the merge level in a folder's name, or None if the folder is not ours."""
    match = _FOLDER.fullmatch(folder)
    return None if match is None else int(match[2] or 0)


def claim_name(number: int) -> str:
    """Return the object name of the claim with this number."""
    return f"{CLAIMS}{number:06}"


def last_claim_in(names: Iterable[str]) -> int:
    """Return the highest claim number in a listing, or 0 if there is none."""
    return max((int(match[1]) for match in map(_CLAIM.fullmatch, names) if match), default=0)
