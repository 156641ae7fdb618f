"""Tests FOR UPDATE SKIP LOCKED with a job queue.

Clients add jobs, and workers claim the first unlocked ones by incrementing a counter in each job's row. A counter above
1 means that two workers got the same job.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from shardforge.sim.clients import Client, rows_of
from shardforge.sql.session.session import Session

JOB_BATCH = 3
WORKING_SECONDS = 0.08
_NEXT = "SELECT id FROM jobs WHERE claims = 0 ORDER BY id LIMIT $1::int FOR UPDATE SKIP LOCKED"
_CLAIM = "UPDATE jobs SET claims = claims + 1, claim = $2::int WHERE id"


@dataclass(slots=True)
class Claim:
    """One claim attempt, as seen by its worker."""

    jobs: list[int] = field(default_factory=list)
    outcome: str = "unknown"


class Jobs:
    """Each job must be claimed only once, and a worker without competitors must skip no job."""

    def __init__(self) -> None:
        self.claims: list[Claim] = []
        self._jobs = 0

    async def prepare(self, session: Session) -> None:
        """Create an empty queue. Adjacent ids share a shard, so a claim usually has several candidates there."""
        await session.execute(
            "CREATE TABLE IF NOT EXISTS jobs (id int PRIMARY KEY, claims int DEFAULT 0, claim int)"
            " WITH (sharding = 'range')"
        )

    async def step(self, client: Client) -> None:
        """Add some jobs, or claim some in a transaction block or in a single statement."""
        chance = client.random.random()
        if chance < 0.4:
            self._jobs += JOB_BATCH
            sql = f"INSERT INTO jobs (id) SELECT {self._jobs} - n FROM generate_series(1, {JOB_BATCH}) n"
            await client.attempt(lambda session: rows_of(session, sql))
            return
        number, count, claim = len(self.claims), client.random.randint(1, 2), Claim()
        self.claims.append(claim)
        if chance < 0.7:
            pause = client.random.uniform(0, WORKING_SECONDS)
            answer = await client.attempt(lambda session: _claim_in_block(session, number, count, pause))
        else:
            answer = await client.attempt(lambda session: _claim_in_one_statement(session, number, count))
        claim.jobs, claim.outcome = answer.value or [], answer.outcome

    async def judge(self, session: Session) -> list[str]:
        """Compare the jobs with the workers' results, and check that a single worker gets the remaining jobs."""
        jobs = await rows_of(session, "SELECT id, claims, claim FROM jobs ORDER BY id")
        anomalies = [f"job {job} was claimed {claims} times" for job, claims, _ in jobs if claims > 1]
        for number, claim in enumerate(self.claims):
            ids = [job for job, _, job_claim in jobs if job_claim == number]
            if ids != {"ok": claim.jobs, "refused": []}.get(claim.outcome, ids):
                anomalies.append(f"claim {number} has the jobs {ids}, and its worker knows {claim}")
        unclaimed = [job for job, claims, _ in jobs if not claims][:JOB_BATCH]
        if (taken := [job for (job,) in await rows_of(session, _NEXT, JOB_BATCH)]) != unclaimed:
            anomalies.append(f"a lone worker got the jobs {taken} instead of {unclaimed}")
        return anomalies


async def _claim_in_block(session: Session, number: int, count: int, pause: float) -> list[int]:
    await session.execute("BEGIN")
    jobs = [job for (job,) in await rows_of(session, _NEXT, count)]
    await asyncio.sleep(pause)
    for job in jobs:
        await session.execute(f"{_CLAIM} = $1::int", (job, number))
    await session.execute("COMMIT")
    return jobs


async def _claim_in_one_statement(session: Session, number: int, count: int) -> list[int]:
    sql = f"WITH next AS MATERIALIZED ({_NEXT}) {_CLAIM} IN (SELECT id FROM next) RETURNING id"
    return sorted(job for (job,) in await rows_of(session, sql, count, number))
