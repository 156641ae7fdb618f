"""No way of writing shows a role more than it may read. PostgreSQL's own details are in golden/execute/dml."""

from __future__ import annotations

import io

import asyncpg
import pytest

from tests.pairs import Pair

SCENE = """
CREATE ROLE clerk LOGIN;
CREATE TABLE boss (id int PRIMARY KEY); INSERT INTO boss VALUES (1);
CREATE TABLE pay (id int PRIMARY KEY, salary int DEFAULT 5000, days int CHECK (days >= 0), UNIQUE (salary, days));
CREATE TABLE bonus (amount int, boss int NOT NULL REFERENCES boss ON DELETE SET NULL);
INSERT INTO pay VALUES (1, 5000, 0); INSERT INTO bonus VALUES (7000, 1);
GRANT SELECT (id), INSERT (id, days), UPDATE (days) ON pay TO clerk; GRANT DELETE ON boss TO clerk
"""


async def test_a_prepared_change_by_key_shows_what_the_role_may_read_now(both: Pair) -> None:
    admin = await both.connect_to_leader()
    await admin.execute(SCENE)
    for port in (both.port, both.node.address[1]):
        change = await (await both.connect(user="clerk", port=port)).prepare("UPDATE pay SET days = $1 WHERE id = 1")
        for rights, shown in (
            ("GRANT SELECT (salary) ON pay TO clerk", "(id, salary, days) = (1, 5000, -1)"),
            ("REVOKE SELECT (salary) ON pay FROM clerk", "(id, days) = (1, -1)"),
        ):
            await admin.execute(rights)
            for _ in range(5):
                await change.fetch(0)
            with pytest.raises(asyncpg.CheckViolationError) as raised:
                await change.fetch(-1)
            assert raised.value.detail == f"Failing row contains {shown}."


async def test_copy_shows_no_default_of_a_hidden_column(both: Pair) -> None:
    await (await both.connect_to_leader()).execute(SCENE)
    clerk = await both.connect(user="clerk")
    good = "".join(f"{number}\t{number}\n" for number in range(3, 50))
    for last, detail in (("2\t-1\n", "Failing row contains (id, days) = (2, -1)."), ("2\t0\n", None)):
        with pytest.raises(asyncpg.IntegrityConstraintViolationError) as raised:
            await clerk.copy_to_table("pay", source=io.BytesIO((good + last).encode()), columns=["id", "days"])
        assert raised.value.detail == detail


async def test_the_action_of_a_foreign_key_shows_nothing_of_a_hidden_table(both: Pair) -> None:
    admin = await both.connect_to_leader()
    await admin.execute(SCENE)
    clerk = await both.connect(user="clerk")
    with pytest.raises(asyncpg.NotNullViolationError) as raised:
        await clerk.execute("DELETE FROM boss")
    assert raised.value.detail is None
