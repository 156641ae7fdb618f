"""Nodes over loopback sockets: frames and calls arrive, whatever is lost on the way, and strangers stay out."""

from __future__ import annotations

import asyncio
import random
import ssl
from pathlib import Path
from typing import Any

import pytest

from shardforge.errors import NetworkError, QueryError
from shardforge.ids import NodeId
from shardforge.rpc.retry import Backoff
from shardforge.server.peer import codec, frames, incoming, outgoing
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.peer.opening import TrustLevel, dial
from shardforge.versions import NEWEST, OLDEST
from tests.grpc_node import failure as failure_of
from tests.peers import LOOPS, Authority, Member, members, until

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)

pytestmark = pytest.mark.parametrize("loop", LOOPS)


async def echo(node: NodeId, body: bytes) -> bytes:
    return b"%d:%s" % (node, body)


async def test_frames_keep_their_order_both_ways(loop: str) -> None:
    async with members(1, 2, 3) as [one, two, three]:
        for number in range(2000):
            one.network.send(TWO, b"%d" % number)
            two.network.send(ONE, b"%d" % -number)
        one.network.send(THREE, bytes(5_000_000))
        assert [await two.frames.get() for _ in range(2000)] == [(1, b"%d" % n) for n in range(2000)]
        assert [await one.frames.get() for _ in range(2000)] == [(2, b"%d" % -n) for n in range(2000)]
        assert await three.frames.get() == (1, bytes(5_000_000))
        assert one.network.connected(TWO)
        assert one.network.traffic().frames_dropped == 0
        assert (one.network.traffic().frames_sent, two.network.frames_received) == (2001, 2000)


async def test_a_link_is_clear_with_both_connections_and_both_ends_hear_of_a_break(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        broken: list[NodeId] = []
        one.network.on_broken(broken.append)
        two.network.on_broken(broken.append)
        for sender, receiver in ((one, two), (two, one)):
            assert not one.network.is_clear(TWO)
            sender.network.send(receiver.network.node, b"frame")
            await receiver.frames.get()
        assert one.network.is_clear(TWO)
        assert not broken
        two.network._incoming[ONE].transport.abort()
        await until(lambda: set(broken) == {ONE, TWO})
        assert not one.network.is_clear(TWO)
        assert not two.network.is_clear(ONE)


async def test_a_frame_goes_back_on_the_connection_of_its_receiver_if_there_is_one(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        two.network.send_back(ONE, b"on its own")
        assert await one.frames.get() == (2, b"on its own")
        one.network.send(TWO, b"call")
        await two.frames.get()
        one.network._incoming[TWO].transport.pause_reading()
        two.network.send_back(ONE, b"answer")
        assert await one.frames.get() == (2, b"answer")
        assert two.network.traffic().frames_sent == one.network.frames_received == 2


async def test_calls_are_answered_with_bodies_or_errors(loop: str) -> None:
    async def refuse(node: NodeId, body: bytes) -> bytes:
        raise QueryError("no", "22012", detail="d", hint="h")

    async def broken(node: NodeId, body: bytes) -> bytes:
        raise ZeroDivisionError

    async with members(1, 2) as [one, two]:
        two.network.serve("echo", echo)
        two.network.serve("refuse", refuse)
        two.network.serve("broken", broken)
        call = one.network.call
        bodies = [b"%d" % n for n in range(500)]
        answers = await asyncio.gather(*(call(TWO, "echo", item, 5) for item in bodies))
        assert answers == [b"1:" + item for item in bodies]
        assert await call(TWO, "echo", bytes(3_000_000), 5) == b"1:" + bytes(3_000_000)
        error = await failure_of(call(TWO, "refuse", b"", 5))
        fields = (type(error), error.message, error.sqlstate, error.detail, error.hint)
        assert fields == (QueryError, "no", "22012", "d", "h")
        assert (await failure_of(call(TWO, "broken", b"", 5))).sqlstate == "XX000"
        assert "does not answer" in (await failure_of(call(TWO, "nothing", b"", 5))).message
        assert "not known" in (await failure_of(call(THREE, "echo", b"", 5))).message
        assert await call(TWO, "echo", b"still", 5) == b"1:still"


async def test_a_late_answer_is_progress_and_a_silent_node_makes_none(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        two.network.serve("echo", echo)
        two.network.serve("late", lambda node, body: answer)
        await one.network.call(TWO, "echo", b"", 60)
        before = one.network.progress(TWO)
        late = one.network.call(TWO, "late", b"", 60)
        one.network.send(TWO, b"behind the call")
        await two.frames.get()
        late.cancel()
        assert one.network.progress(TWO) == before
        answer.set_result(b"")
        await until(lambda: one.network.progress(TWO) > before)


async def test_a_call_without_an_answer_ends_in_time_and_with_the_connection(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        begun = asyncio.Event()

        async def never(node: NodeId, body: bytes) -> bytes:
            begun.set()
            await asyncio.get_running_loop().create_future()
            return b""

        two.network.serve("never", never)
        error = await failure_of(one.network.call(TWO, "never", b"", 0.01))
        assert (error.sqlstate, type(error)) == ("08006", NetworkError)
        begun.clear()
        waiting = asyncio.ensure_future(one.network.call(TWO, "never", b"", 60))
        await begun.wait()
        await two.stop()
        assert "lost" in (await failure_of(waiting)).message


async def test_a_node_that_comes_back_is_found_at_once_when_it_dials(
    loop: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outgoing, "BACKOFF", Backoff(3600.0, 3600.0))  # whoever sleeps, sleeps for the whole test

    async with members(1, 2) as [one, two]:
        one.network.send(TWO, b"a")
        assert await two.frames.get() == (1, b"a")
        await two.stop()
        error = await failure_of(one.network.call(TWO, "echo", b"", 5))
        assert error.sqlstate == "08006"
        error = await failure_of(one.network.call(TWO, "echo", b"", 0.01))  # asleep, or refused
        assert error.sqlstate == "08006"
        assert one.network.failure(TWO) is not None
        assert not one.network.connected(TWO)

        again = Member(PeerNetwork(TWO, "c", random.Random(2)))
        await again.listen(two.port)
        again.network.serve("echo", echo)
        waiting = asyncio.ensure_future(one.network.call(TWO, "echo", b"back", 15))
        again.network.set_address(ONE, one.address)
        again.network.send(ONE, b"I am here")
        assert await one.frames.get() == (2, b"I am here")
        assert await waiting == b"1:back"
        assert one.network.failure(TWO) is None
        assert (one.network.traffic().reconnects, again.network.traffic().reconnects) == (1, 0)
        await again.stop()


async def test_a_node_is_dialled_again_by_and_by(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        two.network.serve("echo", echo)
        port = two.port
        await two.stop()
        for _ in range(3):
            assert (await failure_of(one.network.call(TWO, "echo", b"", 5))).sqlstate == "08006"
        again = Member(PeerNetwork(TWO, "c", random.Random(2)))
        await again.listen(port)
        again.network.serve("echo", echo)
        assert await one.network.call(TWO, "echo", b"x", 5) == b"1:x"
        await again.stop()


async def test_a_full_queue_loses_its_oldest_frames_whole(loop: str) -> None:
    async with members(1, 2, queue_bytes_max=1000) as [one, two]:
        for number in range(100):
            one.network.send(TWO, b"%0100d" % number)
        got = [int((await two.frames.get())[1]) for _ in range(10)]
        assert got == list(range(90, 100))
        assert one.network.traffic().frames_dropped == 90
        one.network.send(THREE, b"nobody")
        assert one.network.traffic().frames_dropped == 91
        one.network.send(TWO, bytes(5000))
        assert await two.frames.get() == (1, bytes(5000)), "one frame always fits"


class Counting(asyncio.Transport):
    """Passes writes on to another transport, and keeps them."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.writes: list[bytes] = []
        self._transport = transport

    def write(self, data: Any) -> None:
        self.writes.append(data)
        self._transport.write(data)

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def abort(self) -> None:
        self._transport.abort()


async def test_a_frame_is_written_at_once(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        one.network.send(TWO, b"first")
        await two.frames.get()
        link = one.network._peers[TWO]._link
        assert link is not None
        link.transport = counting = Counting(link.transport)
        one.network.send(TWO, b"second")
        assert len(counting.writes) == 1
        assert await two.frames.get() == (1, b"second")


async def test_calls_that_need_not_wait_cost_no_task_and_no_timer_and_share_their_writes(
    loop: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with members(1, 2) as [one, two]:
        two.network.serve("double", lambda _, body: body * 2)
        assert await one.network.call(TWO, "double", b"first") == b"firstfirst"
        link = one.network._peers[TWO]._link
        assert link is not None
        link.transport = questions = Counting(link.transport)
        there = two.network._incoming[ONE]
        there.transport = answers = Counting(there.transport)
        running = asyncio.get_running_loop()
        tasks: list[Any] = []
        timers: list[Any] = []

        def begin(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
            tasks.append(work)
            return asyncio.Task(work, loop=loop, **options)

        def wait(due: float, *arguments: Any) -> asyncio.TimerHandle:
            timers.append(due)
            return asyncio.BaseEventLoop.call_at(running, due, *arguments)  # type: ignore[arg-type]

        running.set_task_factory(begin)  # type: ignore[arg-type]
        if loop == "asyncio":  # uvloop's loops cannot be changed
            monkeypatch.setattr(running, "call_at", wait)
        calls = [one.network.call(TWO, "double", b"%d" % number) for number in range(500)]
        assert [await call for call in calls] == [b"%d%d" % (number, number) for number in range(500)]
        running.set_task_factory(None)
        monkeypatch.undo()
        assert (len(tasks), len(timers), len(questions.writes), len(answers.writes)) == (0, 0, 1, 1)


async def test_answers_that_come_in_one_turn_share_a_write(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        waiting: list[asyncio.Future[bytes]] = []

        def later(_: NodeId, body: bytes) -> asyncio.Future[bytes]:
            waiting.append(asyncio.get_running_loop().create_future())
            return waiting[-1]

        two.network.serve("later", later)
        calls = [one.network.call(TWO, "later", b"") for _ in range(50)]
        await until(lambda: len(waiting) == 50)
        there = two.network._incoming[ONE]
        there.transport = answers = Counting(there.transport)
        for answer in waiting[1:]:
            answer.set_result(b"now")
        assert [await call for call in calls[1:]] == [b"now"] * 49
        assert len(answers.writes) == 1
        waiting[0].cancel()
        assert (await failure_of(calls[0])).sqlstate == "08006"


async def test_a_node_that_does_not_read_its_answers_is_refused_more(
    loop: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(incoming, "UNREAD_BYTES_MAX", 1000)
    async with members(1, 2) as [one, two]:
        two.network.serve("double", lambda _, body: body * 2)
        await one.network.call(TWO, "double", b"")
        two.network._incoming[ONE].pause_writing()
        calls = [one.network.call(TWO, "double", bytes(400)) for _ in range(3)]
        await until(lambda: len(two.network._incoming[ONE]._unsent) == 6)
        two.network._incoming[ONE].resume_writing()
        assert [await call for call in calls[:2]] == [bytes(800)] * 2
        assert (await failure_of(calls[2])).sqlstate == "53300"
        assert await one.network.call(TWO, "double", b"a") == b"aa"


async def test_an_address_can_change_and_a_node_be_forgotten(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        one.network.send(TWO, b"a")
        await two.frames.get()
        await two.stop()
        moved = Member(PeerNetwork(TWO, "c", random.Random(2)))
        await moved.listen()
        moved.network.serve("echo", echo)
        one.network.set_address(TWO, moved.address)
        assert await one.network.call(TWO, "echo", b"x", 5) == b"1:x"
        one.network.forget(TWO)
        assert "not known" in (await failure_of(one.network.call(TWO, "echo", b"x", 5))).message
        await moved.stop()


async def copy_of_two(one: Member, claim: int) -> Member:
    """Another process that says it is node 2."""
    copy = Member(PeerNetwork(TWO, "c", random.Random(2)))
    await copy.listen()
    copy.network.claims.own = claim
    copy.network.set_address(ONE, one.address)
    return copy


async def test_a_second_process_with_a_member_s_id_does_not_displace_the_one_that_answers(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        for member in (one, two):
            member.network.serve("echo", echo)
        await one.network.call(TWO, "echo", b"", 5)
        await two.network.call(ONE, "echo", b"", 5)
        copy = await copy_of_two(one, claim=0)
        assert "another process answers as node 2" in (await failure_of(copy.network.call(ONE, "echo", b"", 5))).message
        assert (one.network.is_clear(TWO), two.network.traffic().reconnects) == (True, 0)
        await copy.stop()


async def test_a_higher_claim_ends_both_connections_with_the_former_process_for_good(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        for member in (one, two):
            member.network.serve("echo", echo)
        await one.network.call(TWO, "echo", b"", 5)
        await two.network.call(ONE, "echo", b"", 5)
        copy = await copy_of_two(one, claim=1)
        copy.network.claims.holds = False
        assert "does not hold the id" in (await failure_of(copy.network.call(ONE, "echo", b"", 5))).message
        copy.network.claims.holds = True
        assert await copy.network.call(ONE, "echo", b"x", 5) == b"2:x"
        await copy.stop()
        await until(lambda: not two.network.connected(ONE))
        assert "has taken over as node 2" in (await failure_of(two.network.call(ONE, "echo", b"", 5))).message
        assert "is superseded" in (await failure_of(one.network.call(TWO, "echo", b"", 5))).message


@pytest.mark.parametrize(
    ("node", "cluster", "reason"),
    [
        (1, "other", 'node 1 belongs to cluster "other", node 2 to cluster "c"'),
        (2, "c", "node 2 was dialled by a node of the same id"),
    ],
)
async def test_who_does_not_belong_is_told_why(loop: str, node: int, cluster: str, reason: str) -> None:
    async with members(2) as [two]:
        stranger = PeerNetwork(NodeId(node), cluster, random.Random(1))
        stranger._peers[THREE] = outgoing.Peer(THREE, two.address, stranger._dial, random.Random(1))
        error = await failure_of(stranger.call(THREE, "echo", b"", 5))
        assert reason in error.message
        await stranger.close()


async def test_a_node_of_another_version_is_told_why(loop: str) -> None:
    async with members(1, 2) as [one, two]:
        hello = codec.Hello("c", 1, 97, 99)
        error = await failure_of(dial(two.address, TWO, hello, None, ""))
        assert "node 1 speaks versions 97 to 99" in error.message
        assert one.network.failure(TWO) is None


async def test_a_node_of_an_earlier_release_is_told_how_to_upgrade(loop: str) -> None:
    async with members(1) as [one]:
        error = await failure_of(dial(one.address, 1, codec.Hello(one.network.cluster_id, 2, 1, 2), None, ""))
        assert error.sqlstate == "08P01"
        assert "node 2 speaks versions 1 to 2" in error.message
        assert "stop all nodes" in error.message


async def test_a_command_or_a_newcomer_of_an_earlier_release_is_told_what_to_install(loop: str) -> None:
    async with members(1) as [one]:
        error = await failure_of(dial(one.address, 0, codec.Hello("", 0, OLDEST - 1, OLDEST - 1), None, ""))
        assert error.sqlstate == "08P01"
        assert f"too old for the node that it has called: install release {NEWEST.label}" in error.message


async def test_after_a_raise_the_previous_release_is_refused_as_a_member_but_not_as_a_command(loop: str) -> None:
    async with members(1) as [one]:
        member, command = codec.Hello(one.network.cluster_id, 2, OLDEST, OLDEST), codec.Hello("", 0, OLDEST, OLDEST)
        (await dial(one.address, 1, member, None, "")).handshake.transport.abort()
        one.network.cluster_version = lambda: NEWEST
        (await dial(one.address, 0, command, None, "")).handshake.transport.abort()
        error = await failure_of(dial(one.address, 1, member, None, ""))
        assert f"the release of node 2 is too old for its cluster, which has version {NEWEST.label}" in error.message


async def test_another_node_at_the_address_is_not_believed(loop: str) -> None:
    async with members(1, 2, 3) as [one, two, three]:
        three.network.serve("echo", echo)
        one.network.set_address(TWO, three.address)
        error = await failure_of(one.network.call(TWO, "echo", b"", 5))
        assert 'there is node 3 of cluster "c", not node 2' in error.message
        del two


async def test_a_node_of_no_cluster_may_ask_what_is_open(loop: str) -> None:
    async with members(2) as [two]:
        two.network.serve("secret", echo)
        two.network.serve_strangers("join", echo)
        joining = PeerNetwork(NodeId(9), "", random.Random(1))
        assert await joining.ask(two.address, "join", b"me", 5) == b"%d:me" % TrustLevel.UNKNOWN
        error = await failure_of(joining.ask(two.address, "secret", b"me", 5))
        assert error.sqlstate == "42501"
        await joining.close()


HOSTILE = [
    b"SFPEER1\nX",
    b"SFPEER2\nC",
    b"SFPEER1\nC" + bytes(100),
    b"SFPEER1\nC" + frames.frame(frames.FRAME, b"no hello"),
    b"SFPEER1\nC" + frames.frame(frames.HELLO, b"\xc1"),
    b"SFPEER1\nC" + codec.hello_frame(codec.Hello("c", 7)) + b"\xff" * 9,
    b"SFPEER1\nC" + codec.hello_frame(codec.Hello("c", 7)) + frames.frame(frames.CALL, b"short"),
    b"SFPEER1\nC" + codec.hello_frame(codec.Hello("c", 7)) + frames.frame(frames.ANSWER, bytes(8)),
    b"SFPEER1\nC" + codec.hello_frame(codec.Hello("", 7)) + frames.frame(frames.FRAME, b"of a stranger"),
]


@pytest.mark.parametrize("hostile", HOSTILE)
async def test_hostile_bytes_close_their_connection_only(loop: str, hostile: bytes) -> None:
    async with members(1, 2) as [one, two]:
        two.network.serve("echo", echo)
        assert await one.network.call(TWO, "echo", b"a", 5) == b"1:a"
        reader, writer = await asyncio.open_connection("127.0.0.1", two.port)
        writer.write(hostile)
        try:
            await reader.read()
        except ConnectionResetError:
            assert reader.at_eof() or reader.exception() is not None
        writer.close()
        assert await one.network.call(TWO, "echo", b"b", 5) == b"1:b"
        assert two.frames.empty()


async def test_mutual_tls(loop: str, tmp_path: Path) -> None:
    ours, theirs = Authority(tmp_path), Authority(tmp_path, "elsewhere")
    async with members(1, 2, tls=ours.contexts("node")) as [one, two]:
        two.network.serve("echo", echo)
        assert await one.network.call(TWO, "echo", bytes(300_000), 5) == b"1:" + bytes(300_000)
        for tls, reason in (
            (theirs.contexts("other"), "cannot be reached"),
            (None, "this node demands TLS"),
            ((ours.contexts("x")[0], _without_certificate(ours)), ""),
        ):
            intruder = PeerNetwork(THREE, "c", random.Random(3), tls=tls)
            intruder.set_address(TWO, two.address)
            error = await failure_of(intruder.call(TWO, "echo", b"", 5))
            assert reason in error.message
            assert error.sqlstate == "08006"
            await intruder.close()


async def test_mixed_tls_works_with_both_kinds_and_its_end_leaves_no_clear_connection(loop, tmp_path):
    contexts = Authority(tmp_path).contexts("node")
    async with members(1, 2, 3) as everybody:
        one, two, three = (member.network for member in everybody)
        standings: dict[int, TrustLevel] = {}

        async def reach_two() -> None:
            for network in (one, three):
                network.serve("echo", echo)
                two.serve("echo", echo)
                await network.call(TWO, "echo", b"", 5)
                await two.call(network.node, "echo", b"", 5)
                standings[network.node] = two._incoming[network.node].standing

        two.use_tls(contexts, mixed=True)
        three.use_tls(contexts, mixed=False)
        await reach_two()
        assert standings == {ONE: TrustLevel.UNKNOWN, THREE: TrustLevel.CERTIFIED}
        one.use_tls(contexts, mixed=True)
        two.use_tls(contexts, mixed=False)
        await until(lambda: not one.connected(TWO))
        await reach_two()
        assert standings[ONE] is one._incoming[TWO].standing is TrustLevel.CERTIFIED
        one.use_tls(None, mixed=False)
        two._disconnect(ONE)
        assert "demands TLS" in (await failure_of(two.call(ONE, "echo", b"", 5))).message


def _without_certificate(authority: Authority) -> Any:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority.path)
    return context
