"""Loads that are pgbench scripts, which clients send as pgbench does in its prepared mode."""

from __future__ import annotations

import math
import random
import re
from collections.abc import Iterator, Mapping
from itertools import count, cycle, islice
from pathlib import Path
from statistics import mean
from typing import Final, NamedTuple

from bench.cores.clients import Client
from bench.cores.connection import SYNC, execution, preparation
from bench.cores.prices import STATEMENT

_SCRIPTS: Final = Path(__file__).parent / "scripts"
_FIFTHS: Final = {"100000": "20000", "50000": "10000", "50001": "10001", "1000": "200"}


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


def _with_parameters(statement: str) -> str:
    places = count(1)
    return re.sub(r":\w+", lambda _: f"${next(places)}", statement)


class _Kind:
    """One kind of transaction: the lines of a pgbench script."""

    def __init__(self, script: str, names: Iterator[int]) -> None:
        text = text_of(script)
        named = {b"P%d" % next(names): line for line in text.splitlines() if not line.startswith("\\")}
        ranges = re.findall(r"set (\w+) random\w*\((-?\d+), (\d+)(?:, (\d+))?\)", text)
        self._ranges = {name: (int(low), int(high), int(skew or 0)) for name, low, high, skew in ranges}
        self._variables = {name: re.findall(r":(\w+)", line) for name, line in named.items()}
        self.parse = b"".join(preparation(name, _with_parameters(line)) for name, line in named.items())
        self.writes = re.search(r"^(INSERT|UPDATE|DELETE)", text, re.MULTILINE) is not None

    def transaction(self, chance: random.Random) -> list[bytes]:
        """The messages of each statement, with new values."""
        values = {name: _drawn(chance, *bounds) for name, bounds in self._ranges.items()}
        return [execution(name, [values[one] for one in used]) + SYNC for name, used in self._variables.items()]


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
        self._parse = b"".join(kind.parse for kind in weights)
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

    async def open(self, client: Client) -> None:
        """Log a client in, and prepare the statements."""
        await client.log_in()
        await client.exchange(self._parse + SYNC)

    async def run(self, client: Client) -> None:
        """Let a client send transactions until none is left."""
        while self.unsent:
            began = client.now
            for statement in self.unsent.pop():
                await client.exchange(statement)
            self.waits.append(client.answered_at - began)
