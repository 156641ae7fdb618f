"""Prepared statements behave alike at every node."""

from __future__ import annotations

import random

import pytest

from tests.inprocess import running_node
from tests.pairs import pair
from tests.wire import SYNC, Wire, bind, close, describe, execute, parse, query

SCHEMA = """
    CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account VALUES (1, 100);
    CREATE TABLE plain (id int PRIMARY KEY, n int); INSERT INTO plain VALUES (1, 0);
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER touch BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION touch()"""
DEBIT = "UPDATE account SET balance = balance - 10 RETURNING balance"
TEXTS = (
    *("", "-- ping", ";", DEBIT, "SHOW search_path", "SELECT balance FROM account", "SELECT nothing"),
    *("UPDATE plain SET n = n + 1 WHERE id = 1 RETURNING n", "BEGIN", "COMMIT", "ROLLBACK"),
)
NAMES = ("", "", "", "a")


@pytest.mark.parametrize("empty", ["", "-- ping"])
async def test_an_empty_statement_does_not_repeat_the_last_one(empty: str) -> None:
    async with pair(replicas=True) as both, await Wire.connect(both) as client:
        await client.ask(query(SCHEMA))
        assert "D 90" in await client.ask(parse(DEBIT), bind(), execute(), SYNC)
        for _ in range(3):
            assert await client.ask(parse(empty), bind(), execute(), SYNC) == ["1", "2", "I", "Z I"]
        assert "D 90" in await client.ask(query("SELECT balance FROM account"))


async def test_a_failed_parse_takes_the_unnamed_statement_away() -> None:
    async with pair(replicas=True) as both:
        for node in (both, both.node):
            async with await Wire.connect(node) as client:
                await client.ask(parse("SELECT 1"), SYNC)
                await client.ask(parse("SELECT nothing"), SYNC)
                assert (await client.ask(bind(), execute(), SYNC))[0].startswith("ERROR 26000")


def some_messages(rng: random.Random) -> list[bytes]:
    """Messages that end with one ReadyForQuery."""
    if rng.random() < 0.15:
        return [query(rng.choice(TEXTS))]
    messages = []
    for _ in range(rng.randint(1, 2)):
        name, text = rng.choice(NAMES), rng.choice(TEXTS)
        run = [bind(statement=name), execute()]
        choices = [[parse(text, name)], [parse(text, name), *run], run, [describe("S", name)], [close("S", name)]]
        messages += rng.choices(choices, (2, 4, 3, 1, 1))[0]
    return [*messages, SYNC]


@pytest.mark.parametrize("seed", range(4))
async def test_any_order_of_messages_gets_the_answers_of_a_single_node(seed: int) -> None:
    rng = random.Random(seed)
    async with (
        pair(replicas=True) as both,
        running_node() as node,
        await Wire.connect(both) as far,
        await Wire.connect(node) as near,
    ):
        history = [[query(SCHEMA)], *(some_messages(rng) for _ in range(400))]
        for place, messages in enumerate(history):
            answers = await near.ask(*messages)
            assert await far.ask(*messages) == answers, history[max(place - 6, 0) : place + 1]
            if any(answer.startswith("ERROR") for answer in answers):  # as drivers do
                for client in (far, near):
                    await client.ask(query("ROLLBACK"))
