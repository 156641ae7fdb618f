"""`transaction_timeout` ends the session of a long transaction, and no other."""

from __future__ import annotations

import pytest

from shardforge.errors import TransactionError
from tests.inprocess import run, running_node, session_of
from tests.wire import TRUSTING, Wire, query

ENDED = "FATAL 25P04 terminating connection due to transaction timeout"


@pytest.mark.parametrize(
    "text",
    [
        "BEGIN; INSERT INTO t VALUES (1); SET LOCAL transaction_timeout = 20",
        "INSERT INTO t VALUES (1); SET transaction_timeout = 20; SELECT pg_sleep(600)",
        "BEGIN; SET transaction_timeout = '1h'; SET transaction_timeout = 20; COMMIT AND CHAIN",
        "SET transaction_timeout = 20; DO $$ BEGIN LOOP NULL; END LOOP; EXCEPTION WHEN OTHERS THEN NULL; END $$",
    ],
)
async def test_a_long_transaction_is_rolled_back_and_its_session_ends(text: str) -> None:
    async with running_node(TRUSTING) as node, await Wire.connect(node) as client:
        await client.ask(query("CREATE TABLE t (a int)"))
        client.send(query(text))
        answers = await client.rest()
        assert [answer for answer in answers if answer.startswith(("ERROR", "FATAL"))] == [ENDED]
        assert await run(session_of(node), "TABLE t") == []


async def test_the_limit_of_a_database_holds_for_its_clients() -> None:
    async with running_node(TRUSTING) as node:
        await run(session_of(node), "ALTER DATABASE shardforge SET transaction_timeout = 20")
        async with await Wire.connect(node) as client:
            client.send(query("BEGIN"))
            assert (await client.rest())[-1] == ENDED


async def test_a_session_without_a_transaction_or_without_the_limit_stays(node) -> None:
    idle, freed, long = session_of(node), session_of(node), session_of(node)
    for session in (freed, long):
        await run(session, "BEGIN")
    ended: list[list[TransactionError]] = [[], [], []]
    for session, reasons in zip((idle, freed, long), ended, strict=True):
        session.timer.terminate = reasons.append
        session.settings.set("transaction_timeout", "1")
    freed.settings.set("transaction_timeout", "0")
    await run(session_of(node), "SELECT pg_sleep(0.01)")  # its alarm lies behind theirs
    assert list(map(len, ended)) == [0, 0, 1]
