"""Tests a standby: a second cluster that keeps applying the primary's scheduled backups, and is then promoted.

Faults affect both clusters and the backup destination. The primary runs numbered transactions with transfers and DDL,
and each records the result of the query `STATE`. On the standby, that query must return one of the recorded results,
and the transaction number in it must never decrease. No client may write to the standby before its promotion.

The promoted cluster must have exactly the transactions up to its recovery point. It must not reuse an OID, row id or
sequence value, or keep rows of dropped tables. After a planned switchover it must have the rows of all workloads. The
replaced primary must not accept writes again without `--force`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from functools import partial
from random import Random
from typing import Any, Final

from shardforge.backup.archive import timeline_of
from shardforge.backup.standby import record as records
from shardforge.backup.standby.history import Doubt
from shardforge.config.live import ClusterRole
from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY
from shardforge.node.standby import DEMOTE, FOLLOW, PROMOTE, TAKE_OVER
from shardforge.rpc.calls import Method
from shardforge.sim import truth
from shardforge.sim.clients import Client, completes, execute_all, rows_of
from shardforge.sim.workloads.scheduled import DESTINATION, END_SCHEDULE, FlakyDestination, set_schedule
from shardforge.sql.session.cluster.system_settings import change_role
from shardforge.sql.session.session import Session

ACCOUNTS: Final = 6
PAUSE_SECONDS: Final = 0.5
SCHEMA: Final = (
    "CREATE TABLE steps AS SELECT 0 AS n",
    "CREATE TABLE funds (id int PRIMARY KEY, balance int NOT NULL)",
    f"INSERT INTO funds SELECT id, 100 FROM generate_series(1, {ACCOUNTS}) id",
    "CREATE TABLE trail (n int PRIMARY KEY, ticket serial UNIQUE, source int) WITH (sharding = 'range')",
    "CREATE TABLE extra AS SELECT 0 AS a",
    "CREATE TABLE rates (id int PRIMARY KEY, n int) WITH (sharding = 'replicated')",
    "INSERT INTO rates VALUES (1, 0)",
)
DDL: Final = (
    ("CREATE INDEX ON trail (source)",),
    ("ALTER TABLE funds ADD COLUMN c# int DEFAULT #",),
    ("ALTER TABLE trail ALTER COLUMN source TYPE bigint USING source + 1",),
    ("TRUNCATE ONLY extra", "INSERT INTO extra VALUES (#)"),
    ("DROP TABLE extra CASCADE", "CREATE TABLE extra AS SELECT a FROM generate_series(#, # + 20) a"),
    ("CREATE TEMPORARY TABLE scratch () INHERITS (extra)", "INSERT INTO scratch VALUES (1)"),
    ("ALTER SEQUENCE trail_ticket_seq CACHE 1#",),
    ("CREATE ROLE clerk#", "GRANT SELECT ON funds TO clerk#"),
)
"""`#` is replaced by the number of the transaction."""
STATE: Final = (
    "SELECT (SELECT n FROM steps), (SELECT string_agg(a::text, '' ORDER BY id) FROM funds a),"
    " (SELECT string_agg(t::text, '' ORDER BY n) FROM trail t WHERE source > 0), (SELECT sum(a) FROM ONLY extra),"
    " (SELECT n FROM rates WHERE id = 1), (SELECT count(*) FROM pg_roles WHERE rolname LIKE 'clerk%')"
)
_IS_EMPTY: Final = "SELECT WHERE to_regclass('steps') IS NULL"
_WRITE: Final = "INSERT INTO extra VALUES (0)"
_PLAINLY: Final = (0, False, False)
"""The arguments for a plain promotion, without --to, --now or --force."""


def _statements(number: int, random: Random) -> tuple[str, ...]:
    source, target = random.sample(range(1, ACCOUNTS + 1), 2)
    statements = (
        *(random.choice(DDL) if random.random() < 0.4 else ()),
        *(("UPDATE rates SET n = # WHERE id = 1",) if random.random() < 0.3 else ()),
        f"UPDATE funds SET balance = balance - # WHERE id = {source}",
        f"UPDATE funds SET balance = balance + # WHERE id = {target}",
        f"INSERT INTO trail (n, source) VALUES (#, {source})",
        "DELETE FROM trail WHERE n = # - 4",
    )
    return tuple(statement.replace("#", str(number)) for statement in statements)


async def _command[A, T](client: Client, method: Method[A, T], argument: A, *final: str) -> T:
    """Retry a command until it succeeds or fails with one of the `final` SQLSTATEs."""
    while True:
        try:
            return await client.command(method, argument)
        except DatabaseError as error:
            client.last_error = f"{method.name}: {error}"
            if error.sqlstate in ("XX000", *final):
                raise
        await asyncio.sleep(PAUSE_SECONDS)


async def _allow_writes(session: Session) -> None:
    """Make the old primary writable, so that the other workloads can continue."""
    await change_role(session.instance, lambda _transaction, _role: asyncio.sleep(0, ClusterRole.PRIMARY))
    await session.execute(END_SCHEDULE)


class Standby:
    """Runs the operator, a writer on the primary, and readers on the standby."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self.seen = -1
        """The highest number that a reader has seen."""
        self._states: dict[int, list[tuple[Any, ...]]] = defaultdict(list)
        """The results of `STATE`, by number, in the transactions that may have committed."""
        self._begun: dict[int, int] = {}
        self._ended: dict[int, int] = {}
        """A timestamp before each transaction's commit, and one after it if it was acknowledged."""
        self._is_promoted = self._may_be_cancelled = False

    async def prepare(self, session: Session) -> None:
        """Run transaction 0 on the primary."""
        if await rows_of(session, _IS_EMPTY):
            await execute_all(("BEGIN", *SCHEMA), session)
            await self._commit(0, session)

    async def step(self, client: Client) -> None:
        """Run one client's step. The operator has a single step, from `follow` to the end of the switchover."""
        chance = client.random.random()
        if client.number == 0 and not self._is_promoted:
            await self._operate(client, FlakyDestination(client.places, client.random))
        elif client.number == 1:
            await client.attempt(partial(self._transact, client.random))
        elif chance < 0.2:
            self.wrong += (await client.remote.attempt(truth.unreserved_numbers)).value or []
        else:
            await client.remote.attempt(self._write if self.seen >= 0 and chance < 0.3 else self._read)

    # ---- clients ---------------------------------------------------------------------------------

    async def _transact(self, random: Random, session: Session) -> None:
        await session.execute("BEGIN")
        [(number,)] = await rows_of(session, "UPDATE steps SET n = n + 1 RETURNING n")
        await execute_all(_statements(number, random), session)
        await self._commit(number, session)
        await asyncio.sleep(random.uniform(0, PAUSE_SECONDS))  # so that a backup can encounter its temporary table

    async def _commit(self, number: int, session: Session) -> None:
        state = await rows_of(session, STATE)
        self._states[number] += state
        self._begun.setdefault(number, await session.coordinator.oracle.next())
        await session.execute("COMMIT")
        self._states[number], self._ended[number] = state, await session.coordinator.oracle.next()

    async def _write(self, session: Session) -> None:
        await session.execute("UPDATE funds SET balance = balance WHERE id = 1")
        if await records.read_record(session.coordinator):
            self.wrong.append("a client has written to the standby")

    async def _read(self, session: Session) -> None:
        least, is_promoted = self.seen, self._is_promoted
        if least < 0 and await rows_of(session, _IS_EMPTY):
            return
        [state] = await rows_of(session, STATE)
        # While the standby is advancing, the roles can be those of a later transaction (rule R9).
        roles = [one[-1] for one in self._states[state[0]] if one[:-1] == state[:-1] and one[0] >= least]
        if not any(count == state[-1] if is_promoted else count <= state[-1] for count in roles):
            self.wrong.append(f"the standby shows {state}, after transaction {least}, as the first cluster never did")
        self.seen = max(self.seen, state[0] or 0)

    # ---- the operator ----------------------------------------------------------------------------

    async def _operate(self, primary: Client, place: FlakyDestination) -> None:
        standby, random = primary.remote, primary.random
        await self._follow(primary, place)
        if random.random() < 0.4 and not self._may_be_cancelled:
            await _command(primary, DEMOTE, True)
            _, rows = await primary.insist(truth.dump)
            await _command(standby, PROMOTE, _PLAINLY)
            self.wrong += await standby.insist(partial(truth.differences, rows))
        else:
            await self._fail_over(primary, place)
        self._is_promoted = True
        await standby.insist(self._check_promoted)
        # Skip this step after clock faults, which can leave one cluster's timestamps too far behind the other's.
        if random.random() < 0.7 and not (primary.time.misled or standby.time.misled):
            await _command(standby, TAKE_OVER, None)
            await _command(primary, DEMOTE, False)
            if await completes(_command(primary, PROMOTE, _PLAINLY, "55000"), "55000") and not self._may_be_cancelled:
                self.wrong.append("two clusters take writes")
        await primary.insist(_allow_writes)

    async def _follow(self, primary: Client, place: FlakyDestination) -> None:
        """Run the standby while its delay changes, backups pause, and switchovers are cancelled."""
        standby, random = primary.remote, primary.random
        schedule = partial(set_schedule, 1, random.choice(("1d", "5s")))
        await primary.insist(schedule)
        for _ in range(random.randint(1, 5)):
            await _command(standby, FOLLOW, (DESTINATION, "", random.choice((0.0, 0.0, random.uniform(0, 3)))))
            await asyncio.sleep(random.uniform(1, 3))
            standby.read_metrics()
            if (chance := random.random()) < 0.3:
                place.fail(random)
            elif chance < 0.5:
                await primary.insist(partial(rows_of, sql=END_SCHEDULE))
                await asyncio.sleep(random.uniform(0, 3))
                await primary.insist(schedule)
            elif chance < 0.6:
                await _command(primary, DEMOTE, True)
                primary.last_error = ""
                await _command(primary, PROMOTE, _PLAINLY)
                self._may_be_cancelled |= bool(primary.last_error)  # an unanswered attempt can still take effect
        while self.seen < 0:
            await _command(standby, FOLLOW, (DESTINATION, "", 0.0))
            await asyncio.sleep(PAUSE_SECONDS)
            await standby.attempt(self._read)

    async def _fail_over(self, primary: Client, destination: FlakyDestination) -> None:
        """Promote the standby immediately, to a point within the last backup, or after applying all backups."""
        standby, random, chance = primary.remote, primary.random, primary.random.random()
        last = (await destination.reliable_archive().backups())[-1]
        timeline, earliest, latest = timeline_of([last]), 0, int(INFINITY)
        target_us = random.randint(min(timeline.time_of(last.since), last.time_us), last.time_us)
        if chance < 0.3:
            await _command(standby, PROMOTE, (0, True, False))
        elif chance < 0.7 and not primary.time.misled:
            if await completes(_command(standby, PROMOTE, (target_us, False, False), "22023"), "22023"):
                earliest = latest = min(max(last.since, timeline.timestamp_at(target_us)), last.until)
            else:  # the standby is already past that point
                await _command(standby, PROMOTE, _PLAINLY)
        else:
            await _command(standby, PROMOTE, _PLAINLY)
            earliest = last.until
        promoted = await standby.insist(lambda session: records.wait_for_promotion(session.instance))
        if not earliest <= promoted.applied <= latest:
            self.wrong.append(f"the standby was promoted at {promoted.applied}, not at {earliest}")

    async def _check_promoted(self, session: Session) -> None:
        await self._read(session)
        last = await records.wait_for_promotion(session.instance)
        if last.compared in (Doubt.FORKED.value, Doubt.RECOVERED.value):
            self.wrong.append(f"no history has broken, but the standby says that {last.compared}")
        moment = last.applied
        if self._begun[self.seen] > moment or any(at <= moment for n, at in self._ended.items() if n > self.seen):
            self.wrong.append(f"the standby has {self.seen} transactions, which are not those up to its moment")
        self.wrong += await truth.reissued_values(session)
        await execute_all((_WRITE, "CREATE TABLE IF NOT EXISTS later AS SELECT 1 AS a"), session)
        self.wrong += await truth.leftovers(session.instance) + await truth.broken_constraints(session)
        self.wrong += await truth.differences({"later": ["(1)"]}, session)
        await self._read(session)  # a reused OID or row number would have overwritten something

    async def judge(self, session: Session) -> list[str]:
        """Return the anomalies that the clients and the operator saw."""
        await _allow_writes(session)  # a demotion may have arrived late
        return self.wrong
