"""Simulates a rolling upgrade, and checks that no node uses a new format while an old node could still receive it.

The nodes switch releases one by one. The "previous release" is really the current code, restricted to the oldest
cluster version, so it would accept new formats. Every message is therefore checked against `previous_forms.json`, which
lists the message and storage formats ("forms") that the real previous release supports. A message or command that is
added later is detected without any change here.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

from shardforge.node.agent import NodeAgent
from shardforge.raft.messages import EntryKind
from shardforge.shard.state import command
from shardforge.shard.transport import wire
from shardforge.shard.transport.wire import decode_frame
from shardforge.sim.cluster import SimNode
from shardforge.sim.disks import SimDisk
from shardforge.sim.network import RAFT, Parcel
from shardforge.sim.world import World
from shardforge.sql.catalog import codec
from shardforge.versions import NEWEST, OLDEST

PREVIOUS_FORMS: Final = Path(__file__).with_name("previous_forms.json")
SHARE_OF_RUN: Final = 0.5
"""The approximate fraction of a run that the restarts take, so that clients keep working after the version bump."""
RACE_SECONDS_MAX: Final = 0.7
"""The maximum delay after the last restart before a node attempts a downgrade, racing with the version bump."""


class PreviousAgent(NodeAgent):
    """The node agent of the previous release, which supports only the oldest cluster version."""

    release = f"{OLDEST.label}.0"

    async def keep_version(self) -> None:
        """Do nothing, so that the data directory is never pinned to a newer version, which would bar a downgrade."""


async def install(node: SimNode, *, old: bool) -> bool:
    """Restart a node on the previous or the current release. Returns False if the previous one rejects its disk."""
    if old and node.version.pinned > OLDEST:
        return False
    node.agent = PreviousAgent if old else NodeAgent
    if node.running:
        await node.crash()
    if not node.running:  # a fault may have started it meanwhile
        node.start()
    return True


class Upgrade:
    """Upgrades a cluster that is at the oldest version. Create it before the nodes start."""

    def __init__(self, world: World, nodes: Sequence[SimNode]) -> None:
        self.violations: list[str] = []
        self._random = world.random
        self._nodes = nodes
        self._pinned_disks: dict[SimNode, SimDisk] = {}
        for node in nodes:
            node.agent = PreviousAgent
        world.watchers.append(self._check)

    async def run(self, seconds: float) -> None:
        """Upgrade every node, in random order.

        The first node is also downgraded and upgraded again. At the end, a random node attempts a downgrade, which
        races with the bump of the cluster version.
        """
        order = self._random.sample(self._nodes, len(self._nodes))
        steps = [(order[0], False), (order[0], True), *((node, False) for node in reversed(order))]
        pause = SHARE_OF_RUN * seconds / (len(steps) + 1)
        for node, old in steps:
            await asyncio.sleep(self._random.uniform(0, 2 * pause))
            await install(node, old=old)
        await asyncio.sleep(self._random.uniform(0, RACE_SECONDS_MAX))
        late = self._random.choice(self._nodes)
        if await install(late, old=True):
            await asyncio.sleep(self._random.uniform(0, 2 * pause))
            await install(late, old=False)

    def unfinished(self) -> list[str]:
        """Report the nodes that have not reached the newest version."""
        return [f"node {node.id} stays at an old version" for node in self._nodes if node.version.version < NEWEST]

    def _has_pinned(self, node: SimNode) -> bool:
        """Whether a node's disk is pinned, or was when a copy replaced it. No protocol can pin an earlier copy."""
        if node.version.pinned > OLDEST:
            self._pinned_disks[node] = node.disk
        elif self._pinned_disks.get(node) is node.disk:
            del self._pinned_disks[node]
        return node in self._pinned_disks

    def _check(self, parcel: Parcel) -> None:
        if sum(map(self._has_pinned, self._nodes)) == len(self._nodes):
            return
        found = [f"{form} is used too early" for form in _forms_in(parcel) if form not in _previous_forms()]
        if any(node.version.version > OLDEST for node in self._nodes):
            found.append("the version is raised while a node can run the previous release")
        self.violations += [one for one in found if one not in self.violations]


@cache
def _previous_forms() -> Mapping[str, Any]:
    shapes: Mapping[str, Any] = json.loads(PREVIOUS_FORMS.read_text(encoding="utf-8"))
    return shapes


def form_of(family: str, kind: type[msgspec.Struct]) -> str:
    """Return the format name of a call, response or command. It uses the tag, because the class can be renamed."""
    return f"{family} {kind.__struct_config__.tag}"


def _forms_in(parcel: Parcel) -> Iterator[str]:
    if parcel.method == RAFT:
        for _, message in decode_frame(parcel.body).raft:
            for entry in message.entries:
                if entry.kind is EntryKind.NORMAL and entry.data:
                    yield from _command_forms(command.decode(entry.data))
        return
    yield f"method {parcel.method}"
    if (call := parcel.call) is not None:
        yield form_of("call", type(call))
        if parcel.answer is not None:
            yield form_of("answer", type(wire.decode(parcel.answer, wire.ANSWERS)))


def _command_forms(commands: Sequence[Any]) -> Iterator[str]:
    for one in commands:
        yield form_of("command", type(one))
        if isinstance(one, command.Assemble):
            yield from _command_forms([one.command])
        for key, row in getattr(one, "writes", ()):
            if row and key.startswith(codec.CATALOG_PREFIX):
                descriptor = codec.decode_row(row)[1]
                form = f"stored {type(descriptor).__name__}"
                yield form
                yield from _new_fields_in(descriptor, _previous_forms().get(form))


def _new_fields_in(value: object, shape: Any) -> Iterator[str]:
    """Yield the fields that are set in `value` but missing from `shape`, the previous release's schema for it.

    An old node would silently ignore them.
    """
    if isinstance(shape, dict) and "one of" in shape:
        for one in shape["one of"]:
            yield from _new_fields_in(value, one)
    elif isinstance(shape, dict) and isinstance(value, msgspec.Struct):
        for field in _fields_of(type(value)):
            part = getattr(value, field.name)
            if field.name in shape["fields"]:
                yield from _new_fields_in(part, shape["fields"][field.name])
            elif part != (field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()):
                yield f"the field {type(value).__name__}.{field.name}"
    elif isinstance(shape, list) and isinstance(value, tuple | list | dict):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _new_fields_in(part, shape[-1])


_fields_of: Final = cache(msgspec.structs.fields)
