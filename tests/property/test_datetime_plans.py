"""Dates and times compared across types: every plan finds the rows that a plain filter finds, in any time zone.

Moments lie around the hours at which clocks are set forward or back, where a local time may stand for no moment or for
two, and around a day that one zone left out.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from typing import Any

import pytest

from tests.inprocess import run, running_node, session_of
from tests.slow import slow_after

TYPES = ("date", "timestamp", "timestamptz")
OPERATORS = ("=", "<", "<=", ">", ">=")
CHANGES = {
    "UTC": "2024-03-10 00:00+00",
    "America/Chicago": "2024-03-10 08:00+00",
    "America/St_Johns": "2024-11-03 04:30+00",
    "Europe/Berlin": "2024-10-27 01:00+00",
    "Asia/Tokyo": "2024-10-27 01:00+00",
    "Pacific/Apia": "2011-12-30 10:00+00",
    "Africa/Casablanca": "2024-03-10 02:00+00",
    "<+05:45>-05:45": "2024-01-01 00:00+00",
}
STEPS = ("0", "30 min", "-30 min", "1 hour", "-1 hour", "90 min", "2 hours", "1 day", "-1 day", "25 hours", "-11 hours")


def pairs() -> Iterator[tuple[str, str]]:
    yield from ((stored, given) for stored in TYPES for given in TYPES if stored != given)


async def fill(session: Any, zone: str) -> None:
    """For each type a table by that key, one with an index and one that must be read whole."""
    moment = f"(timestamptz '{CHANGES[zone]}' + step::interval)"
    steps = f"unnest(ARRAY{list(STEPS)!r}) step"
    for kind in TYPES:
        values = f"SELECT DISTINCT {moment}::{kind} AS at FROM {steps}"
        await run(session, f"CREATE TABLE plain_{kind} (at {kind}, id int)")
        await run(session, f"INSERT INTO plain_{kind} SELECT at, row_number() OVER (ORDER BY at) FROM ({values}) v")
        if kind == "timestamp":  # local times that the zone leaves out, or has twice
            local = f"SELECT DISTINCT timestamp '{CHANGES[zone][:16]}' + step::interval AS at FROM {steps}"
            await run(session, f"INSERT INTO plain_timestamp SELECT at, 100 + row_number() OVER () FROM ({local}) v")
            await run(
                session, "DELETE FROM plain_timestamp a USING plain_timestamp b WHERE a.at = b.at AND a.id > b.id"
            )
        await run(session, f"CREATE TABLE keyed_{kind} (at {kind} PRIMARY KEY, id int)")
        await run(session, f"CREATE TABLE indexed_{kind} (at {kind}, id int)")
        await run(session, f"CREATE INDEX ON indexed_{kind} (at)")
        for way in ("keyed", "indexed"):
            await run(session, f"INSERT INTO {way}_{kind} SELECT * FROM plain_{kind}")


async def ids(session: Any, sql: str) -> list[int]:
    return sorted(row[0] for row in await run(session, sql))


@pytest.mark.parametrize("zone", slow_after(2, CHANGES))
def test_every_plan_finds_the_same_rows(zone: str) -> None:
    rng = random.Random(zone)

    async def main() -> list[str]:
        wrong = []

        async def same(expected: list[int], sql: str) -> None:
            found = await ids(session, sql)
            if found != expected:
                wrong.append(f"{sql}: {found}, not {expected}")

        async with running_node() as node:
            session = session_of(node)
            await run(session, f"SET timezone = '{zone}'")
            await fill(session, zone)
            for stored, given in pairs():
                values = [value for (value,) in await run(session, f"SELECT at::text FROM plain_{given}")]
                for operator in OPERATORS:
                    literal = f"'{rng.choice(values)}'::{given}"
                    expected = await ids(session, f"SELECT id FROM plain_{stored} WHERE at {operator} {literal}")
                    for way in ("keyed", "indexed"):
                        await same(expected, f"SELECT id FROM {way}_{stored} WHERE at {operator} {literal}")
                        await same(
                            expected, f"UPDATE {way}_{stored} SET id = id WHERE at {operator} {literal} RETURNING id"
                        )
                every = f"ARRAY(SELECT at FROM plain_{given})"
                expected = await ids(session, f"SELECT id FROM plain_{stored} WHERE (at = ANY ({every})) IS TRUE")
                for way in ("plain", "keyed", "indexed"):
                    table = f"{way}_{stored}"
                    await same(expected, f"SELECT id FROM {table} WHERE at = ANY ({every})")
                    await same(expected, f"SELECT id FROM {table} WHERE at IN (SELECT at FROM plain_{given})")
                    await same(expected, f"SELECT DISTINCT a.id FROM {table} a JOIN plain_{given} b ON a.at = b.at")
                    await same(expected, f"SELECT DISTINCT a.id FROM plain_{given} b JOIN {table} a ON b.at = a.at")
                    some = "NOT (a.at <> b.at)"  # no hash and no key answers this
                    await same(expected, f"SELECT DISTINCT a.id FROM {table} a, plain_{given} b WHERE {some}")
        return wrong

    assert asyncio.run(main()) == []
