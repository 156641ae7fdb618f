"""Damages the files of a real node, and reads what the node has done about that."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from tests.e2e.clusters import ClusterProcesses


def flip(path: Path, *shares: float, end: int | None = None) -> None:
    """Change bytes at some shares of a file's content, which ends at `end`."""
    data = bytearray(path.read_bytes())
    size = len(data) if end is None else end
    for share in shares or [part / 8 for part in range(1, 8)]:
        data[int(size * share)] ^= 0x5A
    with path.open("r+b") as file:
        file.write(data)


def damage_data(cluster: ClusterProcesses, data: Path, shard: int, then: Callable[[], None] = lambda: None) -> None:
    """Change bytes in a shard's largest file of data, call `then`, and return when the node has told of the damage.

    The replica may move between the processes of the machine whose directory is `data`.
    """
    before = reports(data)
    flipped: list[Path] = []

    def found(_: object) -> bool:
        # A compaction that had read the file already puts a sound one in its place.
        replaced = not any(path.exists() for path in flipped)
        if reports(data) > before:
            return True
        if replaced and (files := of_processes(data, f"shards/shard_{shard:03d}/data/*.sst")):
            with suppress(FileNotFoundError):  # the next look finds what the compaction has made
                largest = max(files, key=lambda path: path.stat().st_size)
                if largest.name not in [path.name for path in flipped]:  # a move links it, and a second flip mends it
                    flip(largest)
                flipped.append(largest)
                then()
        return False

    cluster.until(found)


def of_processes(data: Path, pattern: str) -> list[Path]:
    """The files that match a pattern in the directory of any process of a machine."""
    return [*data.glob(pattern), *data.glob(f"process_*/{pattern}")]


def reports(data: Path) -> int:
    """How often a node's error.log has told of damage."""
    return sum(log.read_text().count("is damaged") for log in of_processes(data, "logs/error.log"))


def put_aside(data: Path) -> int:
    """How many damaged replicas a node has put aside."""
    return len(of_processes(data, "damaged/*"))
