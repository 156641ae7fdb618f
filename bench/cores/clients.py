"""Clients that send the scripts of `bench.scale` as pgbench does in its prepared mode."""

from __future__ import annotations

import asyncio
import math
import random
import re
import struct
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import count, cycle, islice
from pathlib import Path
from statistics import mean
from typing import Final, NamedTuple

from bench.cores.loop import Core, Wire
from bench.cores.prices import STATEMENT

_SCRIPTS: Final = Path(__file__).parent.parent / "scale"
_FIFTHS: Final = {"100000": "20000", "50000": "10000", "50001": "10001", "1000": "200"}
_LOGIN: Final = b"\0\3\0\0user\0shardforge\0database\0shardforge\0\0"
_READY: Final = b"Z\0\0\0\5"


class Load(NamedTuple):
    """The script that makes a load's tables, and its transactions in one round."""

    schema: str
    transactions: int
    mix: Mapping[str, int] | None = None
    """The scripts with their weights. Without any, the load has one script of its own name."""


LOADS: Final = {
    "read": Load("accounts", 16_000),
    "update": Load("accounts", 6_000),
    "transfer": Load("accounts", 3_000),
    "tenant": Load("tenants", 1_200),
    "simple-update": Load("history", 3_000),
    "application": Load(
        "application/tables", 3_000, {"application/article": 6, "application/topic": 3, "application/comment": 1}
    ),
}


def text_of(script: str) -> str:
    """A script with a fifth of its rows. They are in the caches either way, and a cluster is made sooner."""
    bounds = r"(?<=random\()\d+(?=,)|(?<=, )\d+(?=\))"
    return re.sub(bounds, lambda bound: _FIFTHS.get(bound[0], bound[0]), (_SCRIPTS / f"{script}.sql").read_text())


def _packet(kind: bytes, body: bytes = b"") -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def _with_parameters(statement: str) -> bytes:
    places = count(1)
    return re.sub(r":\w+", lambda _: f"${next(places)}", statement).encode()


class _Kind:
    """One kind of transaction: the lines of a pgbench script."""

    def __init__(self, script: str, names: Iterator[int]) -> None:
        text = text_of(script)
        named = {b"P%d\0" % next(names): line for line in text.splitlines() if not line.startswith("\\")}
        ranges = re.findall(r"set (\w+) random\w*\((-?\d+), (\d+)(?:, (\d+))?\)", text)
        self._ranges = {name: (int(low), int(high), int(skew or 0)) for name, low, high, skew in ranges}
        self._variables = {name: re.findall(r":(\w+)", line) for name, line in named.items()}
        self.parse = b"".join(_packet(b"P", name + _with_parameters(line) + bytes(3)) for name, line in named.items())
        self.writes = re.search(r"^(INSERT|UPDATE|DELETE)", text, re.MULTILINE) is not None

    def transaction(self, chance: random.Random) -> list[bytes]:
        """The messages of each statement, with new values."""
        values = {name: b"%d" % _drawn(chance, *bounds) for name, bounds in self._ranges.items()}
        statements = []
        for name, used in self._variables.items():
            given = b"".join(struct.pack("!i", len(values[one])) + values[one] for one in used)
            bind = _packet(b"B", b"\0" + name + struct.pack("!hh", 0, len(used)) + given + b"\0\0")
            statements.append(bind + _packet(b"D", b"P\0") + _packet(b"E", bytes(5)) + _packet(b"S"))
        return statements


def _drawn(chance: random.Random, low: int, high: int, skew: int) -> int:
    """pgbench's `random`, or with a skew its `random_exponential`."""
    if not skew:
        return chance.randint(low, high)
    return low + int((high - low + 1) * -math.log1p(chance.random() * math.expm1(-skew)) / skew)


class Script:
    """The transactions of one load, which its clients share."""

    def __init__(self, load: str) -> None:
        names = count()
        weights = {_Kind(script, names): weight for script, weight in (LOADS[load].mix or {load: 1}).items()}
        self._kinds = [kind for kind, weight in weights.items() for _ in range(weight)]
        self._chance = random.Random(1)
        self.fixed_price = STATEMENT[load]
        self.parse = b"".join(kind.parse for kind in weights)
        self.reading_share = mean(not kind.writes for kind in self._kinds)
        """The share of the transactions that only read."""
        self.unsent: list[list[bytes]] = []
        """The statements of the transactions that no client has begun."""
        self.waits: list[float] = []
        """The seconds that each finished transaction took."""

    def fill(self, transactions: int) -> None:
        """Make the messages of a run ahead of it."""
        kinds = list(islice(cycle(self._kinds), transactions))
        if len(self._kinds) > 1:
            self._chance.shuffle(kinds)
        self.unsent, self.waits = [kind.transaction(self._chance) for kind in kinds], []


class Client:
    """A client sends its next statement when the last one is answered, until the script has no more."""

    def __init__(self, core: Core, connection: asyncio.Protocol, script: Script) -> None:
        self.idle = True
        self._core = core
        self._script = script
        self._began: float | None = None
        self._left = deque([_packet(b"", _LOGIN), script.parse + _packet(b"S")])
        self._wire = Wire(core, connection)
        self._wire.far = self
        connection.connection_made(self._wire)

    def begin(self) -> None:
        """Go to work."""
        self.idle = False
        self._send(self._core.world.now)

    def receive(self, data: bytes, sent: float) -> None:
        if b"SERROR\0" in data or b"SFATAL\0" in data:
            raise RuntimeError(f"a statement has failed: {data!r}")
        if data[-6:-1] != _READY:
            return
        if not self._left and self._began is not None:
            self._script.waits.append(sent - self._began)
        self._send(sent + self._core.world.timing.think)

    def _send(self, now: float) -> None:
        if not self._left:
            if not self._script.unsent:
                self.idle = True
                return
            self._began = now
            self._left.extend(self._script.unsent.pop())
        self._core.deliver(now, self._wire, self._left.popleft(), self._script.fixed_price)
