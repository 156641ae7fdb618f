"""Random values of every type come back equal through gRPC, under random session settings."""

import datetime as dt
import json
import random

import pytest

from tests.grpc_node import served
from tests.grpc_sql import result_of, typed
from tests.random_values import TYPES, is_same, random_sample, random_settings
from tests.wire import connect

NATIVE = ("boolean", "smallint", "integer", "bigint", "real", "double precision", "bytea", "text", "varchar")
"""The types that have a field of `Value` to themselves."""


def text_of(value):
    """A text form that no setting makes ambiguous."""
    match value:
        case list():
            quoted = ['"' + text_of(one).replace("\\", "\\\\").replace('"', '\\"') + '"' for one in value]
            return (
                "{" + ",".join("NULL" if one is None else text for one, text in zip(value, quoted, strict=True)) + "}"
            )
        case dict():
            return json.dumps(value)
        case bytes():
            return "\\x" + value.hex()
        case dt.timedelta():
            return f"{value.days:+} days {value.seconds:+} seconds {value.microseconds:+} microseconds"
    return str(value)


def parameter_of(sample):
    is_native = sample.plain is None or sample.type in NATIVE
    return sample.plain if is_native else typed(sample.type, text_of(sample.plain))


def decoded(sample, stored):
    """The driver's value in the sample's form."""
    if isinstance(stored, list):
        return [decoded(sample, one) for one in stored]
    return json.loads(stored) if stored is not None and sample.type.startswith("json") else stored


@pytest.mark.parametrize("seed", range(2))
async def test_values_are_stored_and_returned_unchanged(seed):
    """An independent driver reads what was stored. Text forms must be those of SQL under the same settings."""
    rng = random.Random(seed)
    names = [f"c{place}" for place in range(len(TYPES))]
    marks = ", ".join(f"${place + 2}" for place in range(len(TYPES)))
    texts = ", ".join(f"CASE WHEN {name} IS NOT NULL THEN format('%s', {name}) END" for name in names)
    async with served() as (node, client):
        columns = ", ".join(f"{name} {kind}" for name, kind in zip(names, TYPES, strict=True))
        await client.execute(f"CREATE TABLE t (id int PRIMARY KEY, {columns})")
        driver = await connect(node)
        for number in range(12):
            settings, samples = random_settings(rng), [random_sample(rng, kind) for kind in TYPES]
            given = [number, *map(parameter_of, samples)]
            await client.execute(f"INSERT INTO t VALUES ($1, {marks})", given, settings=settings)
            query = f"SELECT {', '.join(names)} FROM t WHERE id = $1"
            stored = await driver.fetchrow(query, number)
            (row,) = (await client.execute(query, [number], settings=settings)).rows
            (shown,) = (await client.execute(f"SELECT {texts} FROM t WHERE id = $1", [number], settings=settings)).rows
            (streamed,) = [part.result async for part in client.stream(query, [number], settings=settings)]
            assert repr(result_of(streamed).rows) == repr([row])
            for sample, kept, value, text in zip(samples, stored, row, shown, strict=True):
                assert is_same(decoded(sample, kept), sample.plain), (sample, settings)
                assert is_same(value, sample.plain if sample.type in NATIVE else text), (sample, settings)
        await driver.close()
