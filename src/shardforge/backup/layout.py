"""The names of the objects that we write to a place. Any other object is somebody else's, and is never deleted. PURE.

shardforge-backup.json              the header: the format's number, the place's id and salt (`header`)
cluster-000001                      the cluster that may write there (`ownership`)
20261218T140307.123456Z/started     of a backup that is not finished: what it needs to go on (`started`)
20261218T140307.123456Z/000001.sfb  its files (`blocks`)
20261218T140307.123456Z/header      of a full backup: a copy of the header
20261218T140307.123456Z/manifest    the backup: `archive.Backup`, as JSON
20261218T140307.123456Z/merged-01-5e1f09c2-20261218T140307.123456Z/
                                    files and manifest of a merged backup that ends with that one (`merging`)
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

HEADER: Final = "shardforge-backup.json"
CLAIMS: Final = "cluster-"
_FOLDER: Final = re.compile(r"(\d{8}T\d{6}\.\d{6}Z)(?:/merged-(\d\d)-\w+-\1)?")
_OF_A_BACKUP: Final = re.compile(rf"{_FOLDER.pattern}/(?:started|header|manifest|\d{{6,}}(?:_[0-9a-f]+)?\.sfb)")
_CLAIM: Final = re.compile(rf"{CLAIMS}(\d{{6}})")


def is_of_a_backup(name: str) -> bool:
    """Whether a backup or a merge writes an object of just this name."""
    return _OF_A_BACKUP.fullmatch(name) is not None


def level_of(folder: str) -> int | None:
    """The level of the backup that a folder is named for; None if the folder is not ours."""
    match = _FOLDER.fullmatch(folder)
    return None if match is None else int(match[2] or 0)


def claim_name(number: int) -> str:
    """The name of a claim."""
    return f"{CLAIMS}{number:06}"


def last_claim_in(names: Iterable[str]) -> int:
    """The highest number of a claim in a listing; 0 if it has none."""
    return max((int(match[1]) for match in map(_CLAIM.fullmatch, names) if match), default=0)
