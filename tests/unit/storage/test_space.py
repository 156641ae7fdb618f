"""How full a disk is, and the reserve for deletes."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from shardforge.storage.files import OS_FILES
from shardforge.storage.space import NAME, Disk, Pressure, full_threshold, pressure_of, reserve_size

GB = 1 << 30
TOTAL = 100 * GB


def test_the_marks_come_before_the_end_and_heed_what_is_still_to_be_written() -> None:
    assert pressure_of(50 * GB, TOTAL, 0, Pressure.OK) is Pressure.OK
    assert pressure_of(GB // 2, TOTAL, 0, Pressure.OK) is Pressure.LOW
    assert pressure_of(GB // 2, TOTAL, GB // 2, Pressure.OK) is Pressure.FULL
    assert pressure_of(GB // 10, TOTAL, 0, Pressure.OK) is Pressure.FULL


def test_a_disk_at_the_mark_does_not_waver() -> None:
    free = full_threshold(TOTAL, 0)
    assert pressure_of(free, TOTAL, 0, Pressure.LOW) is Pressure.LOW
    assert pressure_of(free, TOTAL, 0, Pressure.FULL) is Pressure.FULL


def test_the_reserve_is_held_given_back_when_nothing_else_is_left_and_made_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    total, taken = 400 << 20, 0
    size, reserve = reserve_size(total), tmp_path / NAME

    def held() -> int:
        return reserve.stat().st_blocks * 512 if reserve.exists() else 0

    def statvfs(_: object) -> object:
        free = max(0, total - taken - held())
        return SimpleNamespace(f_blocks=total, f_frsize=1, f_bavail=free, f_files=0)

    monkeypatch.setattr(os, "statvfs", statvfs)
    disk = Disk(OS_FILES, tmp_path)
    assert disk.look().pressure is Pressure.OK
    assert held() == size
    taken = total - size
    assert disk.look() == (Pressure.FULL, size, total)
    assert held() == size // 2
    assert disk.look() == (Pressure.FULL, size, total), "deletes have that much"
    taken = total - held()
    assert disk.look().pressure is Pressure.FULL
    assert held() == size // 2, "another program would take this too"
    disk.release(1 << 20)
    assert held() == size // 2 - (1 << 20)
    taken = 0
    assert disk.look().pressure is Pressure.OK
    assert held() == size
