"""Writes down a scene: the client's SQL, the calls and their answers, and the commands of the data shards' logs.

A trace must not change when only the timing does. So every hop takes the same time, disks take none, and the lines of
one moment are sorted by their nodes. Transactions (T1), timestamps (@1) and lock epochs (e1) are numbered as they
appear in a paragraph. Whatever a cluster also says at rest is left out.
"""

from __future__ import annotations

import asyncio
import enum
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY, META_SHARD
from shardforge.raft.messages import EntryKind, MessageKind
from shardforge.rpc.calls import unpack
from shardforge.shard.calls.controller import Allocate, Renew
from shardforge.shard.leader.reclaim import LOCK_RECLAIM
from shardforge.shard.state import command
from shardforge.shard.transport import wire
from shardforge.shard.transport.wire import decode_frame
from shardforge.sim.network import RAFT, Parcel
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.session.fastpath.routing import messages as routed
from tests.sim.commit_scenes import CLIENT, Stage, moment
from tests.sim.scenes import boundary_of, now

HOP_SECONDS = 0.001
TRANSACTIONS = range(1 << 42, 1 << 48)
"""The ids of a young cluster's transactions. Counts are smaller, and timestamps are larger."""
UNTOLD = {
    *("counts", "defined", "formats", "params", "plan", "position", "statement_us", "transaction_us"),
    *("began_us", "floor", "index", "merge_attempt", "step", "term", "timeout_ms"),
    *("horizon", "indexes", "last", "reader", "roster", "segment", "segments", "shards", "version"),
}
"""These fields depend on the timing, or only ride along."""


class Line(NamedTuple):
    """Something that a node has done. `parts` are words and messages."""

    hop: int
    node: int
    to: int
    label: str
    parts: tuple[Any, ...]


class Trace:
    """The trace of a stage, from now on."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self._text: list[str] = []
        self._lines: list[Line] = []
        self._began = now()
        self._names: dict[str, dict[int, int]] = {}
        self._entries: set[tuple[int, int, int]] = set()
        self._rows = {name: getattr(stage, name) for name in ("a", "a2", "b", "b2")}
        table = stage.cluster[1].instance.catalog.current("shardforge").table("public", "t")
        self._reader = RowReader(table, [table.columns[1].id])
        self._planner = stage.cluster.direct(CLIENT)
        self._speaker = 0
        self._beats: defaultdict[int, asyncio.Event] = defaultdict(asyncio.Event)
        world = stage.cluster.world
        world.delay, world.weather.disk_seconds, world.watchers = self._delay, 0.0, [self._watch]

    # ---- the script ------------------------------------------------------------------------------

    def paragraph(self, title: str) -> None:
        self._write("", f"# {title}")
        self._names.clear()

    def say(self, event: str) -> None:
        """Tell of something that the scene does to the cluster."""
        self._write(f"! {event}")

    def start(self, sql: str) -> asyncio.Task[None]:
        """Let the client send a statement, in which `{a}` is the id of row a."""
        self._write("> " + sql.format_map({name: name for name in self._rows}))
        return asyncio.create_task(self._answer(sql.format_map(self._rows)))

    async def run(self, *statements: str) -> None:
        for sql in statements:
            await self.start(sql)

    async def split(self, shard: int, leader: int) -> None:
        """Split just after a heartbeat. The child begins with the next one, so its lines follow the parent's."""
        self._beats[leader].clear()
        await self._beats[leader].wait()
        await self.stage.cluster.split(shard)

    async def teach(self, sql: str) -> None:
        """Let a leader learn the plan of a statement, outside the trace."""
        self._write()
        written = len(self._text)
        await self.run(sql, sql, sql)
        await self.stage.remove_records()
        self._write()
        del self._text[written:]

    async def _answer(self, sql: str) -> None:
        self._planner.prepare(sql)  # or its way would depend on the protocol that the driver chooses
        try:
            rows, tag = await self.stage.client.driver.execute(sql)
        except DatabaseError as error:
            rows, tag = [], f"ERROR {error.sqlstate}"
        self._note(CLIENT, 0, "<", tag, *[f"({', '.join(map(str, row))})" for row in rows])
        await moment()

    def text(self) -> str:
        self._write()
        return "\n".join(self._text) + "\n"

    # ---- what is seen ----------------------------------------------------------------------------

    def _delay(self) -> float:
        """Messages of one moment arrive in the order of their senders, so the same leader always allocates first."""
        return HOP_SECONDS + self._speaker * 1e-6

    def _watch(self, parcel: Parcel) -> None:
        self._speaker = parcel.to if parcel.is_answer else parcel.sender
        if parcel.method == RAFT:
            for shard, commands in self._new_entries(parcel):
                for one in commands:
                    self._note(parcel.sender, 0, f"  {parcel.sender} log  ", f"shard {shard}:", one)
        elif not (parts := _told_of(parcel)):
            return
        elif parcel.is_answer:
            self._note(parcel.to, parcel.sender, f"  {parcel.sender} <- {parcel.to} ", *parts)
        else:
            self._note(parcel.sender, parcel.to, f"  {parcel.sender} -> {parcel.to} ", *parts)

    def _new_entries(self, parcel: Parcel) -> Iterator[tuple[int, list[command.Command]]]:
        for shard, message in decode_frame(parcel.body).raft:
            if message.kind is MessageKind.HEARTBEAT:
                self._beats[parcel.sender].set()
            for entry in message.entries:
                name = shard, entry.term, entry.index
                if shard != META_SHARD and entry.kind is EntryKind.NORMAL and entry.data and name not in self._entries:
                    self._entries.add(name)
                    yield shard, command.decode(entry.data)

    def _note(self, node: int, to: int, label: str, *parts: Any) -> None:
        self._lines.append(Line(round((now() - self._began) / HOP_SECONDS), node, to, label, parts))

    # ---- as text ---------------------------------------------------------------------------------

    def _write(self, *lines: str) -> None:
        for line in sorted(self._lines, key=lambda line: line[:3]):
            self._text.append(" ".join([line.label, *map(self._shown, line.parts)]))
        self._text += lines
        self._lines, self._began = [], now()

    def _shown(self, value: Any, field: str = "") -> str:
        if isinstance(value, routed.PlanText):
            return "..."
        if isinstance(value, msgspec.Struct):
            return self._message(value, nested=bool(field))
        if isinstance(value, enum.Enum):
            return value.name
        if isinstance(value, int) and value >= TRANSACTIONS.start:
            return self._number(value, field)
        if field == "receipt":
            return self._shown(list(msgspec.msgpack.decode(value[1])), "txns")
        if field in ("change", "query"):
            return self._shown(routed.decode(value), "request")
        if isinstance(value, bytes):
            return self._key(value) or "..."
        if isinstance(value, (list, tuple)):
            return self._version(value) or f"[{' '.join(self._shown(one, field or 'list') for one in value)}]"
        return str(value)

    def _message(self, message: msgspec.Struct, *, nested: bool) -> str:
        words = [type(message).__name__]
        for field in msgspec.structs.fields(message):
            value = getattr(message, field.name)
            is_empty = value is False or value in (None, b"", (), [])
            if field.name not in UNTOLD and value != field.default and not is_empty:
                shown = self._shown(value, field.name)
                bare = field.name in ("txn", "timestamp") and value
                words.append(field.name if value is True else shown if bare else f"{field.name}={shown}")
        return f"({' '.join(words)})" if nested else " ".join(words)

    def _number(self, number: int, field: str) -> str:
        if number == INFINITY:
            return "INFINITY"
        kind = "T" if number in TRANSACTIONS else "e" if field == "lock_epoch" else "@"
        known = self._names.setdefault(kind, {})
        return f"{kind}{known.setdefault(number, len(known) + 1)}"

    def _key(self, key: bytes) -> str:
        return next((name for name, row in self._rows.items() if key[:-1].startswith(boundary_of(row))), "")

    def _version(self, pair: list[Any] | tuple[Any, ...]) -> str:
        """A write as `a:n=1`, and a stored version as `n=1`. Anything else gives no text."""
        match pair:
            case (bytes() | int() as first, bytes() | None as value) if not self._key(value or b""):
                row = "none" if value is None else f"n={self._reader.row(b'', value)[0]}"
                return f"{self._key(first)}:{row}" if isinstance(first, bytes) else row
        return ""


def _told_of(parcel: Parcel) -> tuple[Any, ...]:
    """The words for a call or an answer. There are none for those that a trace leaves out."""
    if parcel.method == LOCK_RECLAIM.name and parcel.to == CLIENT:
        shard = unpack(parcel.body, LOCK_RECLAIM.takes)[1].descriptor.id
        if not parcel.is_answer:
            return (f"lock reclaim of shard {shard}",)
        return (f"shard {shard}:", *(unpack(parcel.answer, LOCK_RECLAIM.gives)[0] or ["no locks"]))
    call = parcel.call
    if call is None or isinstance(call, Renew):
        return ()
    if not (call.count if isinstance(call, Allocate) else parcel.sender == CLIENT):
        return ()
    if not parcel.is_answer:
        return (call,)
    return ("refused" if parcel.answer is None else wire.decode(parcel.answer, wire.ANSWERS),)
