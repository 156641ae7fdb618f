"""pg_lsn, pg_snapshot and txid_snapshot: places in the history of a PostgreSQL server, as values.

Applications keep them in tables. A pg_lsn is a number. A snapshot is its text, `xmin:xmax:running,running`.
Source: PostgreSQL 15, src/backend/utils/adt/{pg_lsn,xid8funcs}.c.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, bad_binary, cut_short, invalid_input, plain, unpacker
from shardforge.sql.types.strings import same
from shardforge.turns import parts

_LSN: Final = re.compile(r"([0-9a-fA-F]{1,8})/([0-9a-fA-F]{1,8})")
_NUMBER: Final = re.compile(r"[0-9]{1,20}")
_HEAD: Final = struct.Struct("!IQQ")
_unpack_lsn = unpacker("!Q")


def _parse_lsn(text: str) -> int:
    found = _LSN.fullmatch(text)
    if found is None:
        raise invalid_input("pg_lsn", text)
    return int(found[1], 16) << 32 | int(found[2], 16)


def snapshot_parts(text: str) -> tuple[int, int, list[int]]:
    """(the first transaction that runs, the first that has not begun, those that run) of a value."""
    first, end, running = text.split(":")
    return int(first), int(end), [int(number) for part in parts(running.split(",")) for number in part if number]


def _snapshot(first: int, end: int, running: Sequence[int]) -> str | None:
    """The value; None for numbers that make no snapshot."""
    if not 0 < first <= end < 1 << 64 or (running and any(a > b for a, b in pairwise((first, *running, end - 1)))):
        return None
    return f"{first}:{end}:{','.join(map(str, dict.fromkeys(running)))}"


def _parse_snapshot(text: str) -> str:
    fields = text.split(":")
    numbers = [*fields[:2], *fields[2].removesuffix(",").split(",")] if len(fields) == 3 and fields[2] else fields[:2]
    is_plain = len(fields) == 3 and all(_NUMBER.fullmatch(number) for part in parts(numbers) for number in part)
    found = _snapshot(*snapshot_parts(text)) if is_plain else None
    if found is None:
        raise invalid_input("pg_snapshot", text)
    return found


def _receive_snapshot(data: bytes) -> str:
    if len(data) < _HEAD.size:
        raise cut_short()
    count, first, end = _HEAD.unpack_from(data)
    found = _snapshot(first, end, unpacker(f"!{count}Q")(data[_HEAD.size :]))
    if found is None:
        raise bad_binary("invalid external pg_snapshot data")
    return found


def _send_snapshot(text: str) -> bytes:
    first, end, running = snapshot_parts(text)
    return _HEAD.pack(len(running), first, end) + struct.pack(f"!{len(running)}Q", *running)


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
