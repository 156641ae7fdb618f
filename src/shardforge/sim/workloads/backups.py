"""Runs backups and restores concurrently with writers and faults. Every restore must yield a committed state.

Each transfer between accounts appends to a list, adds a row to a trail table, and deletes the row from `TRAIL`
transfers earlier. A restored database therefore shows how recent it is, whether its sums are right, and whether it
includes deletions. One client creates, merges and prunes backups, and another restores them. Both are occasionally
interrupted.

A third client dumps all tables with SELECT, including those of other workloads. A restore to the timestamp of such a
dump must equal the dump. A restore to a wall-clock time must contain the transfers that were really acknowledged by
then. The workload occasionally deletes the archive's header and rotates the encryption key. The last backups must be
restorable with only the newest key.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from itertools import count
from typing import Any, cast

from shardforge.backup.archive import Archive, timeline_of
from shardforge.backup.blocks import Codec
from shardforge.backup.cluster import PROTECTION_SECONDS, Cluster
from shardforge.backup.creation import create
from shardforge.backup.header import FORMAT, Header, unlock
from shardforge.backup.keys import ORIGINAL, Key, KeyFile
from shardforge.backup.layout import HEADER
from shardforge.backup.local import RESTORE_SECONDS, LocalCluster
from shardforge.backup.merging import merge
from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import Selection
from shardforge.backup.process import Process
from shardforge.backup.recovery import restore
from shardforge.backup.state import moment_of
from shardforge.backup.upkeep import prune, verify
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import Timestamp
from shardforge.sim import truth
from shardforge.sim.clients import Client, completes, rows_of
from shardforge.sim.true_time import Step, TrueTime
from shardforge.sim.workloads.moments import as_time
from shardforge.sql.session.session import Session

ACCOUNTS = 4
OPENING_BALANCE = 100
TRAIL = 5
HURRY_SECONDS = (0.05, 4.0)
"""The range of times after which a backup or restore is interrupted."""
KEEP_SECONDS = 30.0
_EXCUSED = ("53100", "58000", *(("55000", "72000") if PROTECTION_SECONDS < KEEP_SECONDS else ()))
"""Expected errors: a full disk, a dead worker, or garbage collection of the row versions that a backup needs.

The last requires a long fault in a run that has shortened `PROTECTION_SECONDS`.
"""
FORGOTTEN = ("42P04",) if RESTORE_SECONDS < KEEP_SECONDS else ()
"""The error that is expected when a finished restore is retried after the cluster has forgotten it.

That can occur only if the response was lost and the run has shortened `RESTORE_SECONDS`.
"""
_SALT = b"salt"


class MemoryDestination:
    """An in-memory backup destination that the cluster's faults do not affect."""

    def __init__(self) -> None:
        self._objects: dict[str, bytes] = {}

    async def put(self, name: str, data: bytes) -> None:
        """Store an object, replacing any existing one with that name."""
        self._objects[name] = data

    async def put_new(self, name: str, data: bytes) -> None:
        """Store an object, unless one with that name exists."""
        self._objects.setdefault(name, data)

    async def get(self, name: str) -> bytes | None:
        """Return an object, or None if there is none."""
        return self._objects.get(name)

    async def part(self, name: str, start: int, length: int) -> bytes:
        """Return `length` bytes of an object, starting at `start`."""
        if name not in self._objects:
            raise StorageError(f"could not read {name}: it is not there")
        return self._objects[name][start : start + length]

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        """List the objects with the prefix, starting at `start`, with their sizes."""
        return {name: len(data) for name, data in self._objects.items() if name.startswith(prefix) and name >= start}

    async def delete(self, names: Iterable[str]) -> None:
        """Delete the objects, ignoring those that do not exist."""
        for name in names:
            self._objects.pop(name, None)


class _Asked:
    def __init__(self, client: Client, note: Callable[[str], None]) -> None:
        self._ask, self._note = client.ask, note

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        self._note(name)
        return lambda *given, **named: self._ask(lambda one: getattr(LocalCluster(one), name)(*given, **named))


def asked(client: Client, note: Callable[[str], None] = lambda _method: None) -> Cluster:
    """Return a `Cluster` proxy that runs each call on any serving node. `note` is called with each method name."""
    return cast("Cluster", _Asked(client, note))


def _is_expected(error: BaseException) -> bool:
    """Whether an error is expected. EIO is matched by its text, because an incorrect backup has the same SQLSTATE."""
    if FORGOTTEN and "restore is no longer in progress" in str(error):  # it expired during a fault
        return True
    return isinstance(error, DatabaseError) and (error.sqlstate in _EXCUSED or os.strerror(errno.EIO) in str(error))


async def on_this_thread[T](call: Callable[[], T]) -> T:
    """Run a blocking call inline. A simulated archive uses this instead of a thread pool."""
    return call()


def operator() -> Process:
    """Return the process that runs operator commands, on a separate host."""
    return Process("operator", 1, TrueTime().now_us)


def memory_archive(key: bytes = b"") -> Archive:
    """Return an empty archive. It is encrypted if `key`, a line of a key file, is given."""
    tokens, header, codec = count(), Header(FORMAT, "place"), Codec()
    if key:
        codec = _deterministic_codec([Key(ORIGINAL, 1, key)])
        header = Header(FORMAT, "place", True, _SALT.hex(), codec.seal(b"shardforge", "place").hex())
    return Archive(MemoryDestination(), header, codec, on_this_thread, lambda: str(next(tokens)), operator())


def _deterministic_codec(keys: Sequence[Key]) -> Codec:
    """Return a codec with all-zero nonces. Random ones would change file sizes and make the run nondeterministic."""
    return Codec(keys, _SALT, nonce=bytes)


def _key_line(number: int) -> bytes:
    return b"%064x\n" % number


async def _reopen(archive: Archive, keys: Sequence[bytes]) -> Archive:
    """Reopen the archive as a new command would, with a key file that has these lines."""
    file = KeyFile(b"".join(keys)) if archive.header.encrypted else None
    header, codec = await unlock(archive.place, file, create=False)
    return Archive(archive.place, header, _deterministic_codec(codec.keys), archive.run, archive.token, archive.process)


class BackedUp:
    """Runs transfers, backups and restores."""

    def __init__(self) -> None:
        self.wrong: list[str] = []
        self._keys = [_key_line(0)]
        self._archive = memory_archive(self._keys[0])
        self._restoring: tuple[str, Timestamp] | None = None
        self._restored: dict[str, Timestamp] = {}
        self._times: dict[str, tuple[TrueTime, int]] = {}
        """The wall-clock time that each restore requested, for the restores that requested one."""
        self._steps: list[Step] = []
        self._dumps: dict[Timestamp, truth.Dump] = {}
        self._pruned_until = 0
        self._has_last = False

    async def prepare(self, session: Session) -> None:
        """Create the accounts, the list and the trail."""
        await session.execute("CREATE TABLE IF NOT EXISTS moved (id int PRIMARY KEY, balance int NOT NULL)")
        await session.execute("CREATE TABLE IF NOT EXISTS steps (id int PRIMARY KEY, numbers text NOT NULL)")
        await session.execute("CREATE TABLE IF NOT EXISTS trail (n int PRIMARY KEY, source int)")
        await session.execute("CREATE INDEX IF NOT EXISTS trail_source ON trail (source)")
        await session.execute(
            f"INSERT INTO moved SELECT id, {OPENING_BALANCE} FROM generate_series(1, {ACCOUNTS}) id"
            " ON CONFLICT DO NOTHING"
        )
        await session.execute("INSERT INTO steps VALUES (1, '') ON CONFLICT DO NOTHING")

    async def step(self, client: Client) -> None:
        """Run a transfer. Some clients occasionally run a backup, a restore or a dump instead."""
        chance = client.random.random()
        if client.number == 0 and chance < 0.25:
            await self._operate(client)
        elif client.number == 2 and chance < 0.03:
            await client.attempt(self._dump)
        elif client.number == 1 and chance < 0.15 / client.patience:  # each restore enlarges later backups
            await self._hurried(client, self._restore(client))
        else:
            source, target = client.random.sample(range(1, ACCOUNTS + 1), 2)
            await client.attempt(lambda session: self._transfer(client.time, session, source, target))

    async def _operate(self, client: Client) -> None:
        await self._hurried(client, self._back_up(client))

    async def _dump(self, session: Session) -> Timestamp:
        timestamp, self._dumps[timestamp] = await truth.dump(session)
        return timestamp

    async def _hurried(self, client: Client, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(work)
        await asyncio.wait({task}, timeout=client.random.uniform(*HURRY_SECONDS))
        if not task.done():
            task.cancel()
            await asyncio.wait({task})
        error = None if task.cancelled() else task.exception()
        if error is not None and not _is_expected(error):
            self.wrong.append(f"a backup or restore was told {error!r}")

    async def _transfer(self, time: TrueTime, session: Session, source: int, target: int) -> None:
        began_us = time.now_us()
        await session.execute("BEGIN")
        [(text,)] = await rows_of(session, "SELECT numbers FROM steps WHERE id = 1 FOR UPDATE")
        number = text.count(",") + 1
        update = "UPDATE moved SET balance = balance + $1::int WHERE id = $2::int"
        await session.execute("UPDATE steps SET numbers = $1::text WHERE id = 1", (f"{text}{source},",))
        await session.execute(update, (-1, source))
        await session.execute(update, (1, target))
        await session.execute("INSERT INTO trail VALUES ($1::int, $2::int)", (number, source))
        await session.execute("DELETE FROM trail WHERE n = $1::int", (number - TRAIL,))
        await session.execute("COMMIT")
        self._steps.append(Step(number, began_us, time.now_us()))

    async def _back_up(self, client: Client) -> None:
        if client.random.random() < 0.15 and await self._archive.backups():
            await self._archive.place.delete([HEADER])  # as a bucket's expiry rule would
            self._keys.insert(0, _key_line(len(self._keys)))
            self._archive = await _reopen(self._archive, self._keys)
        random, archive = client.random, self._archive
        keep = KEEP_SECONDS if random.random() < 0.2 else 0.0
        await create(asked(client), archive, full=random.random() < 0.1, keep_seconds=keep)
        await merge(archive)
        if random.random() < 0.2 and self._restoring is None and not client.time.misled:
            oldest = random.choice(await archive.backups())
            self._pruned_until = max(self._pruned_until, oldest.until)
            await prune(archive, oldest.time_us)

    async def _chosen_moment(self, client: Client, name: str) -> Timestamp | None:
        """Choose a recovery point for the restore `name`, or return None if there are no backups."""
        self._times.pop(name, None)
        backups = [one for one in await self._archive.backups() if one.since >= self._pruned_until]
        if not backups:
            return None
        chosen = client.random.choice(backups)
        timestamp = Timestamp(client.random.randint(chosen.since, chosen.until))
        if dumped := [at for at in self._dumps if chosen.has(at)]:
            return dumped[0]
        if client.time.misled:
            return timestamp
        time_us = client.random.randint(timeline_of(backups).time_of(chosen.since), chosen.time_us)
        self._times[name] = client.time, time_us
        return (await moment_of(self._archive, as_time(time_us)))[0] or timestamp

    async def _restore(self, client: Client) -> None:
        if self._restoring is None:
            name = f"then{len(self._restored)}"
            if (chosen := await self._chosen_moment(client, name)) is None:
                return
            self._restoring = name, chosen
        name, timestamp = self._restoring
        selection, accept = Selection("shardforge", "", name), [Omitted.SUBSCRIPTIONS, Omitted.INDEXES]
        await completes(restore(asked(client), self._archive, timestamp, 0, selection, accept=accept), *FORGOTTEN)
        self._restored[name] = timestamp
        self._restoring = None

    async def _back_up_a_dump(self, session: Session) -> Timestamp:
        """Take a dump, and backups that cover its timestamp."""
        back_up = partial(create, LocalCluster(session.instance), self._archive, keep_seconds=100 * KEEP_SECONDS)
        await back_up()
        timestamp = await self._dump(session)
        await back_up()
        return timestamp

    async def _restore_last(self, session: Session) -> None:
        """Restore the current state as a new database, and one of its tables alongside the live table."""
        timestamp = await self._back_up_a_dump(session)
        archive = await _reopen(self._archive, self._keys[:1])
        if not any(backup.has(timestamp) for backup in (await archive.survey()).usable):
            self.wrong.append(f"the moment {timestamp} cannot be restored with the newest key")
            return
        restore_into = partial(restore, LocalCluster(session.instance), archive, timestamp, 0)
        name, (table, rows) = f"last{timestamp}", session.instance.random.choice(list(self._dumps[timestamp].items()))
        await restore_into(Selection("shardforge", "", name))
        self._restored[name] = timestamp
        await restore_into(Selection("shardforge", table, name))
        self.wrong += await truth.differences({name: rows}, session) + await truth.reissued_values(session, name)
        self._has_last = True

    async def judge(self, session: Session) -> list[str]:
        """Check the restores and the last backup.

        Each restored database must be a past state of the live one, and a restore to a later time must not have fewer
        transfers.
        """
        if not self._has_last:
            await self._restore_last(session)
        anomalies = self.wrong + [str(one) for one in await verify(self._archive) if one.problem]
        [(live_text,)] = await rows_of(session, "SELECT numbers FROM steps WHERE id = 1")
        length = 0
        for name, timestamp in sorted(self._restored.items(), key=lambda item: item[1]):
            restored = Session(session.instance, user="shardforge", database=name)
            try:
                text, found = await self._state_of(restored, name)
                anomalies += found + await truth.differences(self._dumps.get(timestamp, {}), restored)
                anomalies += await truth.reissued_values(restored)
            finally:
                await restored.close()
            anomalies += self._wrong_past(name, text, live_text)
            if len(text) < length:
                anomalies.append(f"{name}, as of {timestamp}, has {text!r}, after {length} characters of {live_text!r}")
            length = len(text)
        return anomalies

    async def _state_of(self, then: Session, name: str) -> tuple[str, list[str]]:
        """Return a restored database's list of transfers, and any inconsistencies with that list."""
        [(text,)] = await rows_of(then, "SELECT numbers FROM steps WHERE id = 1")
        [(total,)] = await rows_of(then, "SELECT sum(balance) FROM moved")
        trail = await rows_of(then, "SELECT n, source FROM trail ORDER BY n")
        found = await rows_of(then, "SELECT n FROM trail WHERE source > 0 ORDER BY source, n")
        expected = list(enumerate([int(source) for source in text.split(",") if source], 1))[-TRAIL:]
        is_consistent = total == ACCOUNTS * OPENING_BALANCE and trail == expected and len(found) == len(expected)
        return text, [] if is_consistent else [f"{name}: {total} in all, trail {trail}, not {expected}; index {found}"]

    def _wrong_past(self, name: str, text: str, live_text: str) -> list[str]:
        """Check a restored list of transfers against the live list `live_text`, and against the requested time."""
        anomalies = [] if live_text.startswith(text) else [f"{name} has {text!r}, which does not begin {live_text!r}"]
        if name in self._times:
            time, time_us = self._times[name]
            anomalies += time.check_state(self._steps, time_us, text.count(","))
        return anomalies
