"""Tests disaster recovery: restores the `backup` workload's backups into a second cluster with its own faults.

The restore is interrupted repeatedly, and sometimes abandoned for another recovery point. Clients of the second cluster
must see either no restored data or a committed state. Afterwards that cluster must accept writes, and must not allocate
any number twice. Restoring from a copy of the backups with one missing or corrupt object must either yield the correct
rows or fail.
"""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random
from typing import Final

from shardforge.backup.archive import Archive
from shardforge.backup.local import RESTORE_SECONDS, LocalCluster
from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import CATALOG_SPANS, PLANS_PREFIX, Selection
from shardforge.backup.recovery import restore
from shardforge.backup.state import State
from shardforge.backup.upkeep import verify
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.shard.state.descriptor import KEY_SPACE_START, META_START
from shardforge.sim import truth
from shardforge.sim.clients import Client, completes, execute_all, rows_of, succeeds
from shardforge.sim.workloads.backups import ACCOUNTS, FORGOTTEN, BackedUp, MemoryDestination, asked
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.session.session import Session

PATIENCE_SECONDS: Final = 60.0
"""The longest that the final check waits for an abandoned restore to be removed.

If `RESTORE_SECONDS` is longer than this, the check for leftovers is skipped.
"""
DAMAGED_COPIES: Final = 4
_NAME: Final = "everything"
_SCHEMA: Final = (
    "CREATE ROLE auditor",
    "GRANT SELECT ON moved TO auditor",
    "CREATE TYPE grade AS ENUM ('low', 'high')",
    "CREATE DOMAIN remark AS text CHECK (VALUE <> '')",
    "CREATE TYPE finding AS (grade grade, remark remark)",
    "CREATE FUNCTION audited() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
    "CREATE FUNCTION is_grave(grade) RETURNS bool IMMUTABLE RETURN $1 = 'high'",
    "CREATE TABLE audit (id serial PRIMARY KEY, account int REFERENCES moved, grade grade, findings finding[])"
    " PARTITION BY RANGE (id)",
    "CREATE TABLE audit_early PARTITION OF audit FOR VALUES FROM (1) TO (3)",
    "CREATE TABLE audit_late PARTITION OF audit DEFAULT",
    "CREATE INDEX ON audit (account) WHERE is_grave(grade)",
    "CREATE TRIGGER audited BEFORE INSERT ON audit FOR EACH ROW EXECUTE FUNCTION audited()",
    "CREATE POLICY grave ON audit TO auditor USING (is_grave(grade))",
    "CREATE VIEW grave AS SELECT * FROM audit WHERE is_grave(grade)",
    """INSERT INTO audit (account, grade, findings) SELECT id, 'high', '{"(low,late)"}' FROM moved""",
)
"""Cluster-wide objects, and a table that depends on many other objects."""
_AUDIT: Final = (
    "SELECT (SELECT count(*) FROM grave), (SELECT count(*) FROM pg_trigger WHERE tgname = 'audited'"
    " AND tgrelid = 'audit'::regclass), (SELECT count(*) FROM pg_policy WHERE polrelid = 'audit'::regclass)"
)
_DAMAGE: Final = ("XX001", "58030", "58P01", "22023")
"""The SQLSTATEs for a corrupt, unreadable or missing backup, or for a recovery point that no backup covers."""


class Recovery(BackedUp):
    """The `backup` workload with a second cluster. Client 1 restores into that cluster, and client 3 also reads it."""

    def __init__(self) -> None:
        super().__init__()
        self._remote: Client | None = None
        self._recovered: Timestamp | None = None
        self._may_abandon = True
        self._was_abandoned = False
        self._has_last = True  # skip the base class's final restore, since `judge` does its own

    async def prepare(self, session: Session) -> None:
        """Also create the audit objects, and change a setting."""
        await super().prepare(session)
        if await rows_of(session, "SELECT WHERE to_regclass('audit') IS NULL"):
            await execute_all(("BEGIN", *_SCHEMA, "COMMIT"), session)
        await session.execute("ALTER SYSTEM SET backup.keep = '9d'")

    async def step(self, client: Client) -> None:
        """Restore into the second cluster until that has completed, and then continue as the `backup` workload."""
        remote = self._remote = client.remote
        if client.number == 1 and self._recovered is None:
            if self._restoring is None:  # give the target a role whose OID may collide with one in the backup
                await remote.attempt(lambda session: succeeds(session, "CREATE ROLE keeper", "42710"))
            await self._hurried(client, self._recover(client))
        elif client.number == 3 and client.random.random() < 0.3:
            await remote.attempt(self._look)
        else:
            await super().step(client)

    async def _recover(self, client: Client) -> None:
        if self._restoring is not None and self._may_abandon and client.random.random() < 0.2:
            self._restoring, self._was_abandoned = None, True
        if self._restoring is None and (timestamp := await self._chosen_moment(client, _NAME)) is not None:
            self._restoring = _NAME, timestamp
        if self._restoring is not None:
            await self._restore_to_remote(client.remote, self._restoring[1])

    async def _restore_to_remote(self, remote: Client, moment: Timestamp) -> None:
        def note(method: str) -> None:
            self._may_abandon &= method != "finish_restore"  # it may succeed even if its response is lost

        await completes(restore(asked(remote, note), self._archive, moment, accept=tuple(Omitted)), *FORGOTTEN)
        self._restoring, self._recovered = None, moment

    async def _look(self, session: Session) -> None:
        if await rows_of(session, "SELECT WHERE to_regclass('steps') IS NOT NULL"):
            self.wrong += (await self._state_of(session, _NAME))[1]
        self.wrong += await truth.unreserved_numbers(session)

    async def judge(self, session: Session) -> list[str]:
        """Finish the restore, and check both clusters."""
        assert self._remote is not None, "the clients have worked"
        if self._recovered is None:
            self._restoring = self._restoring or (_NAME, await self._back_up_a_dump(session))
            await self._restore_to_remote(self._remote, self._restoring[1])
        assert self._recovered is not None, "it is restored"
        [(live_text,)] = await rows_of(session, "SELECT numbers FROM steps WHERE id = 1")
        await self._remote.insist(partial(self._check_recovered, self._recovered, live_text))
        if any(backup.has(self._recovered) for backup in await self._archive.backups()):  # unless it was pruned
            self.wrong += await _unnoticed_damage(self._archive, self._recovered, self._remote.random)
            await self._remote.insist(partial(self._restore_audit, self._recovered))
        return await super().judge(session)

    async def _check_recovered(self, timestamp: Timestamp, live_text: str, session: Session) -> None:
        dump = self._dumps.get(timestamp, {})
        await session.execute("CREATE TABLE IF NOT EXISTS later AS SELECT 1 AS a")
        self.wrong += await truth.differences(dump | {"later": ["(1)"]}, session)
        self.wrong += await truth.reissued_values(session)
        text, anomalies = await self._state_of(session, _NAME)
        self.wrong += anomalies + self._wrong_past(_NAME, text, live_text)
        rights = "SELECT has_table_privilege('auditor', 'moved', 'SELECT')"
        if await rows_of(session, rights) != [(True,)]:
            self.wrong.append("the restored role has lost its privilege")
        if (found := await rows_of(session, _AUDIT)) != [(ACCOUNTS, 1, 1)]:
            self.wrong.append(f"the restored audit has these rows, triggers and policies: {found}")
        if "backup.keep" in session.instance.live.altered:
            self.wrong.append("the second cluster has taken over the schedule of backups")
        self.wrong += await truth.broken_constraints(session) + await truth.unreserved_numbers(session)
        if not self._was_abandoned or RESTORE_SECONDS < PATIENCE_SECONDS:
            while any(await stored_rows(session.coordinator, PLANS_PREFIX)):  # noqa: ASYNC110 - there is no notification
                await asyncio.sleep(truth.POLL_SECONDS)
            self.wrong += await truth.leftovers(session.instance)

    async def _restore_audit(self, moment: Timestamp, session: Session) -> None:
        """Restore one table again, sometimes after dropping its trigger function."""
        if await rows_of(session, "SELECT WHERE to_regclass('again') IS NULL"):
            if moment % 2:
                await session.execute("DROP FUNCTION IF EXISTS audited CASCADE")
            again = Selection("shardforge", "audit", "again")
            await restore(LocalCluster(session.instance), self._archive, moment, 0, again, accept=tuple(Omitted))
        query = "SELECT count(*) FROM again WHERE grade = 'high' AND (findings[1]).remark = 'late'"
        if await rows_of(session, query) != [(ACCOUNTS,)]:
            self.wrong.append("the restored audit has other rows")


async def _pairs_at(archive: Archive, timestamp: Timestamp) -> list[tuple[bytes, bytes]]:
    state = await State.find(archive, timestamp, 0)
    return [pair async for rows in state.rows([(KEY_SPACE_START, META_START), *CATALOG_SPANS]) for pair in rows]


async def _with_damage(intact: Archive, random: Random) -> tuple[Archive, str]:
    """Return a copy of the archive with one object missing or with a flipped bit, and that object's name."""
    destination, names = MemoryDestination(), sorted(await intact.place.names())
    victim = random.choice([name for name in names if name.endswith((".sfb", "/manifest"))])
    for name in names:
        data = bytearray(await intact.place.get(name) or b"")
        if name == victim:
            data[random.randrange(len(data))] ^= 1 << random.randrange(8)
        if name != victim or random.random() < 0.7:
            await destination.put(name, bytes(data))
    return Archive(destination, intact.header, intact.codec, intact.run, intact.token, intact.process), victim


async def _unnoticed_damage(intact: Archive, timestamp: Timestamp, random: Random) -> list[str]:
    anomalies, pairs = [], await _pairs_at(intact, timestamp)
    for _ in range(DAMAGED_COPIES):
        archive, victim = await _with_damage(intact, random)
        try:
            if await _pairs_at(archive, timestamp) != pairs:
                anomalies.append(f"with a damaged {victim}, a restore gets other rows")
        except DatabaseError as error:
            if error.sqlstate not in _DAMAGE:
                raise
            # A backup without a manifest is indistinguishable from one that is in progress.
            if victim.endswith(".sfb") and not any(one.problem for one in await verify(archive)):
                anomalies.append(f"verify has missed the damage of {victim}, but a restore was told {error!r}")
    return anomalies
