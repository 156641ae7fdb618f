"""pg_lsn, pg_snapshot and txid_snapshot, the types for WAL positions and transaction snapshots.

Applications store them in tables. A pg_lsn is represented as an integer, and a snapshot as its text,
`xmin:xmax:running,running`.

Source: PostgreSQL 15, src/backend/utils/adt/{pg_lsn,xid8funcs}.c.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from itertools import chain, groupby, pairwise, starmap
from operator import gt
from typing import Final

from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, bad_binary, cut_short, invalid_input, plain, unpacker, wrong_size
from shardforge.sql.types.strings import same

_LSN: Final = re.compile(r"([0-9a-fA-F]{1,8})/([0-9a-fA-F]{1,8})")
_NUMBER: Final = re.compile(r"[0-9]{1,20}")
_BOUNDS: Final = re.compile(r"([0-9]{1,20}):([0-9]{1,20}):")
_HEAD: Final = struct.Struct("!IQQ")
_unpack_lsn = unpacker("!Q")


def _parse_lsn(text: str) -> int:
    found = _LSN.fullmatch(text)
    if found is None:
        raise invalid_input("pg_lsn", text)
    return int(found[1], 16) << 32 | int(found[2], 16)


def snapshot_parts(text: str) -> tuple[int, int, Sequence[int]]:
    """Parse a snapshot into xmin, xmax and the IDs of the running transactions. Raises: 22P02."""
    bounds = _BOUNDS.match(text)
    if bounds is None:
        raise invalid_input("pg_snapshot", text)

    def number(digits: str) -> int:
        if _NUMBER.fullmatch(digits) is None:
            raise invalid_input("pg_snapshot", text)
        return int(digits)

    listed = text[bounds.end() : len(text) - text.endswith(",")]
    running = frozen(map(number, sliced.split(listed, ","))) if bounds.end() < len(text) else ()
    return int(bounds[1]), int(bounds[2]), running


def _snapshot(first: int, end: int, running: Sequence[int]) -> str | None:
    """Build a snapshot's canonical text. Returns None if the numbers do not form a valid snapshot."""
    if not first % 2**32 or not end % 2**32:  # xid 0 is invalid in every epoch
        return None
    if not first <= end < 1 << 64 or (running and any(starmap(gt, pairwise(chain([first], running, [end - 1]))))):
        return None
    return sliced.enclosed(f"{first}:{end}:", frozen(str(number) for number, _ in groupby(running)), ",", "")


def _parse_snapshot(text: str) -> str:
    found = _snapshot(*snapshot_parts(text))
    if found is None:
        raise invalid_input("pg_snapshot", text)
    return found


def _receive_snapshot(data: bytes) -> str:
    if len(data) < _HEAD.size:
        raise cut_short()
    count, first, end = _HEAD.unpack_from(data)
    if len(data) != (size := _HEAD.size + 8 * count):
        raise wrong_size(data, size)
    found = _snapshot(first, end, frozen(n for (n,) in struct.iter_unpack("!Q", memoryview(data)[_HEAD.size :])))
    if found is None:
        raise bad_binary("invalid external pg_snapshot data")
    return found


def _send_snapshot(text: str) -> bytes:
    first, end, running = snapshot_parts(text)
    numbers = (struct.pack(f"!{len(some)}Q", *some) for some in sliced.slices(running, sliced.STRETCH))
    return sliced.joined([_HEAD.pack(len(running), first, end), *numbers])


CODECS = (
    Codec(
        oids.PG_LSN,
        plain(_parse_lsn),
        plain(lambda value: f"{value >> 32:X}/{value & 0xFFFF_FFFF:X}"),
        plain(lambda data: _unpack_lsn(data)[0]),
        plain(lambda value: value.to_bytes(8, "big")),
    ),
    *(
        Codec(oid, plain(_parse_snapshot), plain(same), plain(_receive_snapshot), plain(_send_snapshot))
        for oid in (oids.TXID_SNAPSHOT, oids.PG_SNAPSHOT)
    ),
)
