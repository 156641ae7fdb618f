"""Five commits, message by message: `tests/golden/commits/NAME.txt`.

`python -m tests.sim.commits.test_traces` rewrites the files. Their diff shows what a change does to the protocol.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from shardforge.shard.calls.commits import Decide, OnePhaseCommit
from shardforge.shard.calls.lone_changes import ChangeRow
from tests.sim.commit_scenes import Stage, moment, play
from tests.sim.commits.trace import Trace
from tests.sim.scenes import Held

FOLDER = Path(__file__).parents[2] / "golden" / "commits"
CAST = """
The client is at node 4, and node 1 is the controller.
Node 2 leads shard 1, with the rows a and a2. Node 3 leads shard 2, with b and b2."""
ADD_A, ADD_A2, ADD_B = (f"UPDATE t SET n = n + 1 WHERE id = {{{row}}}" for row in ("a", "a2", "b"))
KEEP_A = "UPDATE t SET n = n + 0 WHERE id = {a}"
"""It has the plan of ADD_A."""
COUNT_A2 = "SELECT count(*) FROM t WHERE id = {a2}"
READ_A = "SELECT n FROM t WHERE id = {a}"

Script = Callable[[Trace], Awaitable[None]]


async def unanswered(trace: Trace, call: type, sql: str) -> tuple[Held, asyncio.Task[None]]:
    """Run a statement until the answer to a call is lost."""
    held = trace.stage.hold(call, answers=True)
    running = trace.start(sql)
    await held.caught()
    await moment()
    trace.say("the answer is lost")
    return held, running


async def hand_over(trace: Trace, shard: int, node: int) -> None:
    trace.say(f"node {node} becomes the leader of shard {shard}")
    await trace.stage.cluster.lead(shard, node)
    await moment()


async def clear_up(trace: Trace) -> None:
    trace.say("some seconds pass")
    await trace.stage.remove_records()


async def one_shard(trace: Trace) -> None:
    """A commit in one shard is one command of its log."""
    trace.paragraph("A lone statement, whose plan the leader makes after the first call")
    await trace.run(ADD_A, ADD_A, ADD_A)
    await clear_up(trace)
    await trace.teach(f"DELETE FROM t WHERE id = {trace.stage.cluster.ids_in(1)[1]} RETURNING n")
    trace.paragraph("Other lone statements")
    await trace.run("DELETE FROM t WHERE id = {a2} RETURNING n", ADD_A2, "INSERT INTO t VALUES ({a2}, 7)")
    await clear_up(trace)
    await trace.teach(COUNT_A2)
    trace.paragraph("A block")
    await trace.run("BEGIN", READ_A, ADD_A, COUNT_A2, ADD_A2, "COMMIT")
    await clear_up(trace)


async def two_shards(trace: Trace) -> None:
    """The record beside the anchor decides a commit over two shards. The other shard holds intents until then."""
    trace.paragraph("A block")
    await trace.run("BEGIN", ADD_A, ADD_B, "COMMIT")
    await clear_up(trace)
    trace.paragraph("A lone statement")
    await trace.run("UPDATE t SET n = n + 1 WHERE id IN ({a}, {b})")
    trace.paragraph("A serializable block that only reads in one of the shards (rule R3)")
    await trace.run("BEGIN ISOLATION LEVEL SERIALIZABLE", READ_A, ADD_B, "COMMIT")


async def lost_answer(trace: Trace) -> None:
    """A call whose answer is lost is sent again, and its commit is applied once (rule R5)."""
    await trace.teach(KEEP_A)
    for title, call, statements in (
        ("A lone statement", ChangeRow, [ADD_A]),
        ("A block in one shard", OnePhaseCommit, ["BEGIN", ADD_A, "COMMIT"]),
        ("A block over two shards", Decide, ["BEGIN", ADD_A, ADD_B, "COMMIT"]),
    ):
        trace.paragraph(title)
        await trace.run(*statements[:-1])
        held, running = await unanswered(trace, call, statements[-1])
        held.drop()
        await running
        await trace.run(READ_A)


async def new_leader(trace: Trace) -> None:
    """A new leader reclaims the locks (rule R6), and its log says what became of a commit (rule R5)."""
    trace.paragraph("A block keeps its lock")
    await trace.run("BEGIN", ADD_A)
    await hand_over(trace, 1, 3)
    await trace.run("COMMIT")
    await trace.teach(KEEP_A)
    trace.paragraph("The former leader has committed a lone statement")
    _, running = await unanswered(trace, ChangeRow, ADD_A)
    await hand_over(trace, 1, 2)
    await running
    await trace.run(READ_A)


async def split(trace: Trace) -> None:
    """A split ends the shard's tenure, and each half begins one of its own."""
    trace.paragraph("A block in one shard becomes a block over two")
    await trace.run("BEGIN", ADD_A, ADD_A2)
    trace.say("shard 1 is split, and row a goes to shard 3")
    await trace.split(1, leader=2)
    await moment()
    await trace.run("COMMIT")
    await trace.teach(KEEP_A)
    trace.paragraph("A lone statement was committed before the split")
    _, running = await unanswered(trace, ChangeRow, ADD_A)
    trace.say("shard 3 is split, and row a goes to shard 4")
    await trace.split(3, leader=2)
    await running
    await trace.run(READ_A)


SCRIPTS = (one_shard, two_shards, lost_answer, new_leader, split)


def traced(script: Script, seed: int = 0) -> str:
    texts = [f"# {line}\n" for line in f"{inspect.getdoc(script)}{CAST}".splitlines()]

    async def scene(stage: Stage) -> None:
        trace = Trace(stage)
        await script(trace)
        texts.append(trace.text())

    play(scene, seed)
    return "".join(texts)


# Odd seeds have short time slices. A leader declines a routed statement when its slice ends, which adds messages.
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (2, 4, 6))])
@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.quick
def test_a_commit_sends_the_recorded_messages(script: Script, seed: int) -> None:
    assert traced(script, seed) == (FOLDER / f"{script.__name__}.txt").read_text()


if __name__ == "__main__":
    for one in SCRIPTS:
        (FOLDER / f"{one.__name__}.txt").write_text(traced(one))
