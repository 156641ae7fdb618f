"""A node that has left is told so, whoever is asked; an election, a partition and a stranger's question end nobody."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.node.agent import REPORT
from shardforge.node.controller.loop import ClusterController
from shardforge.node.membership.address import ANNOUNCE, Announcement
from shardforge.node.reports import AddressBook, Poll
from shardforge.rpc.calls import pack, unpack
from tests.three_nodes import Three, until


async def told(three: Three, asked: int, about: int) -> str:
    network = three.fabric.nodes[NodeId(asked % 3 + 1)]
    body = pack(Announcement(NodeId(about), "127.0.0.1:1"))
    return unpack(await network.call(NodeId(asked), ANNOUNCE, body, 5), str)


async def test_the_rows_say_who_belongs(three: Three):
    controller = await three.controller()
    await until(lambda: controller.controller is not None)
    await until(lambda: all(n.peering and n.peering.controller_node() for n in three.nodes.values()))
    for asked in (1, 2, 3):
        said = [await told(three, asked, about) for about in (1, 2, 3, 4)]
        assert said == ["active", "active", "active", ""]


async def test_a_node_given_up_ends_and_the_others_do_not(three: Three, monkeypatch):
    monkeypatch.setattr("shardforge.node.membership.address.UNASKED_SECONDS", 0.2)
    monkeypatch.setattr("shardforge.node.membership.address.TICK_SECONDS", 0.05)
    monkeypatch.setattr("shardforge.node.controller.loop.SILENT_SECONDS", 0.5)
    # A healthy node is heard once a round: with rounds as long as the silence, it would count as silent too.
    monkeypatch.setattr("shardforge.node.controller.loop.ROUND_SECONDS", 0.05)

    lost = three.nodes[(await three.controller()).id % 3 + 1]
    ends = {n: asyncio.ensure_future(node.dismissed()) for n, node in three.nodes.items()}
    three.fabric.isolate(lost.id)

    def controller() -> ClusterController | None:
        """The present one: on a busy machine leaderships move at any time."""
        return next((n.controller for n in three.nodes.values() if n is not lost and n.controller is not None), None)

    def left() -> bool:
        found = controller()
        return found is not None and any(m.id == lost.id and m.state == "left" for m in found.members)

    async with asyncio.timeout(30):
        while not left():
            found = controller()
            if found is not None and lost.id in found.sight().silent:
                assert not any(end.done() for end in ends.values()), "cut off is not gone"
                with suppress(DatabaseError):  # or it is on its way already
                    await found.decommission(lost.id)
            await asyncio.sleep(0.01)
    assert not ends[lost.id].done()
    three.fabric.cut.clear()
    await until(ends[lost.id].done)
    assert ends[lost.id].result() is None
    assert [end.done() for end in ends.values()].count(True) == 1
    for end in ends.values():
        end.cancel()


async def test_without_a_leader_nobody_is_told_anything(three: Three):
    controller = await three.controller()
    for number in three.nodes:
        if number != controller.id:
            three.fabric.isolate(NodeId(number))
    three.fabric.cut -= {(NodeId(1), NodeId(2)), (NodeId(2), NodeId(3)), (NodeId(3), NodeId(1))}
    await until(lambda: controller.controller is None)
    with pytest.raises(DatabaseError):
        await told(three, controller.id, 2)


async def test_the_late_question_of_one_that_served_changes_nobody_s_mind(three: Three):
    """A leader that stood still asks once more before it notices that another one leads."""

    controller = await three.controller()
    await until(lambda: controller.controller is not None)
    nodes = list(three.nodes.values())
    await until(lambda: all(n.peering and n.peering.book.controller == controller.id for n in nodes))
    before = nodes[controller.id % 3]
    book = controller.peering.book
    late = AddressBook(book.version + 10**9, before.id, book.nodes, term=book.term - 1)
    body = pack(Poll(late.age, late))
    for node in nodes:
        if node is not before:
            await three.fabric.nodes[before.id].call(node.id, REPORT.name, body, 5)
    assert all(n.peering and n.peering.book.controller == controller.id for n in nodes)
