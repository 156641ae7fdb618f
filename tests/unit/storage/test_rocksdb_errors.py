"""Which of RocksDB's errors mean damage."""

from __future__ import annotations

import pytest

from shardforge.storage.damage import DamageError
from shardforge.storage.rocksdb.errors import failure

GONE = "No such file or directory"


@pytest.mark.parametrize("folder", ["/srv/data", "/srv/read-replica", "reading/data", "/srv/Corruption", "/read only"])
@pytest.mark.parametrize(
    ("text", "is_damage"),
    [
        (f"IO error: {GONE}: While open a file for random read: {{}}/000009.sst: {GONE}", True),
        ("IO error: While pread offset 0 len 53: {}/000009.sst: Input/output error", True),
        ("Corruption: block checksum mismatch in {}/000009.sst offset 0 size 53", True),
        (f"IO error: {GONE}: While mkdir: {{}}/bulk/links.tmp: {GONE}", False),
        ("IO error: While appending to file: {}/000009.sst: Input/output error", False),
    ],
)
def test_the_name_of_a_folder_does_not_decide_whether_an_error_is_damage(text, is_damage, folder) -> None:
    assert isinstance(failure(Exception(text.format(folder)), "work"), DamageError) == is_damage
