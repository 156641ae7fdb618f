"""Job queues on one node and on PostgreSQL: the processor time of a job that is added, claimed and finished.

queues.sql has three designs. Each is measured twice: when all but 100 of the other jobs are finished, and when all of
them wait. PostgreSQL is vacuumed and analyzed after the load; ShardForge is left to itself. The exit status is 1 if the
servers' answers differ.
"""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing
from pathlib import Path

from bench.metered import Answer, MeteredSession
from bench.options import parse
from bench.report import Report
from bench.servers import beside_postgres
from bench.templates import named_blocks

BLOCKS = named_blocks(Path(__file__).with_suffix(".sql"))
DESIGNS = [name.removesuffix(": job") for name in BLOCKS if name.endswith(": job")]
FEW_WAITING = 100
WARMING_JOBS = 10
MEASURING_SECONDS_MAX = 10
"""A design that sorts all waiting jobs for each claim runs fewer jobs."""


def prepare(session: MeteredSession, design: str, others: int, waiting: int) -> None:
    """Make the design's tables in an empty schema, with `others` jobs of which the last `waiting` wait."""
    for statement in ("DROP SCHEMA IF EXISTS queue CASCADE", "CREATE SCHEMA queue", "SET search_path = queue"):
        session.run(statement, {})
    for statement in BLOCKS[f"{design}: tables"] + BLOCKS[f"{design}: others"]:
        session.run(statement, {"others": others, "finished": others - waiting})


def run_job(session: MeteredSession, design: str, number: int) -> list[Answer]:
    """Add a job, then claim and finish the first that waits; the answers to these statements."""
    add, claim, finish = BLOCKS[f"{design}: job"]
    parameters = {"queue": "mail", "queues": ["mail"], "batch": 1, "payload": json.dumps({"number": number})}
    answers = [session.run(add, parameters), session.run(claim, parameters)]
    claimed = answers[1][0][0]
    assert claimed is not None, "a job waits"
    return [*answers, session.run(finish, {**parameters, "claimed": claimed.decode()})]


def measure(session: MeteredSession, design: str, jobs: int) -> tuple[float, list[list[Answer]]]:
    """Milliseconds of processor time for a job, and the answers for each job."""
    answers = [run_job(session, design, number) for number in range(WARMING_JOBS)]
    session.wait_until_idle()
    before, deadline = session.cpu_seconds(), time.monotonic() + MEASURING_SECONDS_MAX
    while len(answers) < WARMING_JOBS + jobs and time.monotonic() < deadline:
        answers.append(run_job(session, design, len(answers)))
    return 1000 * (session.cpu_seconds() - before) / (len(answers) - WARMING_JOBS), answers


def main() -> int:
    arguments = parse(__doc__, others=(100_000, "jobs that are there before"), jobs=(200, "jobs that are measured"))
    if arguments.others < FEW_WAITING or arguments.jobs < 1:
        arguments.error(f"--others must be at least {FEW_WAITING}, and --jobs at least 1")
    different = []
    with beside_postgres() as (postgres, node), ExitStack() as sessions:
        theirs = sessions.enter_context(closing(MeteredSession(postgres.dsn, None, bound=True)))
        ours = sessions.enter_context(closing(MeteredSession(node.dsn, node.process.pid, bound=True)))
        print("Milliseconds of processor time for a job")
        report = Report("queues", [postgres.name, node.name])
        for design in DESIGNS:
            for waiting in (FEW_WAITING, arguments.others):
                name = f"{design}, {waiting:,} wait"
                prepare(theirs, design, arguments.others, waiting)
                theirs.run("VACUUM ANALYZE", {})
                their_time, expected = measure(theirs, design, arguments.jobs)
                prepare(ours, design, arguments.others, waiting)
                our_time, found = measure(ours, design, arguments.jobs)
                report.figures(name, [their_time, our_time])
                if any(one != other for one, other in zip(found, expected, strict=False)):
                    different.append(name)
    report.note("answers that differ", "; ".join(different) or "none")
    return 1 if different else 0
