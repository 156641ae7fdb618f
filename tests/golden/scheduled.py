"""Scheduled backups in the recordings of releases, and a diary whose state identifies each recovery point."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

import psycopg

from shardforge.backup.archive import Backup
from shardforge.backup.schedule.job import open_stored
from tests.e2e.client import row
from tests.e2e.servers import ServerProcess
from tests.e2e.waiting import until

PLACE, KEY_FILE = "/proc/self/cwd/backups", "/proc/self/cwd/key"
"""Nodes store these paths, which must be absolute. On Linux they lead into whichever folder a test runs in."""


def backups() -> list[Backup]:
    """The backups that the schedule has made."""

    async def listed() -> list[Backup]:
        return await (await open_stored(PLACE, KEY_FILE, False)).backups()

    return asyncio.run(listed())


def schedule_backups(server: ServerProcess) -> None:
    """Schedule an encrypted backup every two seconds, and wait for the first."""
    asyncio.run(open_stored(PLACE, KEY_FILE, True))
    with server.connect() as connection:
        for name, value in (("key_file", KEY_FILE), ("every", "2s"), ("destination", PLACE)):
            connection.execute(f"ALTER SYSTEM SET backup.{name} = '{value}'".encode())
    _wait_for_backup()


def _wait_for_backup() -> int:
    """Return a time at which nothing was written, once a backup has it."""
    time_us = time.time_ns() // 1000 + 500_000
    until(lambda: any(backup.time_us > time_us + 500_000 for backup in backups()))
    return time_us


def diary_query(table: str) -> str:
    """The query for the state of a diary."""
    return f"SELECT string_agg(step || note, ' ' ORDER BY step) FROM {table}"


def diary_of(server: ServerProcess, table: str) -> object:
    """The state of a diary, or None while a standby lacks it."""
    # The first backup brings the table, and replaces the database.
    with suppress(psycopg.Error), server.connect() as connection:
        return row(connection, diary_query(table))[0]
    return None


def write_diary(server: ServerProcess, table: str, step: int) -> tuple[int, object]:
    """Update, insert and delete a row. Return a recovery point after that, and the diary's state."""
    with server.connect() as connection:
        connection.execute(f"UPDATE {table} SET note = note || '+'".encode())
        connection.execute(f"INSERT INTO {table} VALUES ({step}, 'new')".encode())
        connection.execute(f"DELETE FROM {table} WHERE step = {step - 2}".encode())
    return _wait_for_backup(), diary_of(server, table)
