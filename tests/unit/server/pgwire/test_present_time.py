"""Input such as 'now' means the time of the transaction that it is a part of."""

from __future__ import annotations

from shardforge.node import Node
from tests.asynchronous import given_by
from tests.wire import SYNC, Wire, bind, execute, parse, query, with_node

FORMS = {
    "$1::timestamptz = now()": b"now",
    "$1::date = current_date": b"today",
    "lower($1::tstzrange) = now()": b"[now,)",
    "($1::timestamp[])[2] = localtimestamp": b"{yesterday,now()}",
}


def rows(answers: list[str]) -> list[str]:
    assert not any(answer.startswith("ERROR") for answer in answers), answers
    return [answer[2:] for answer in answers if answer.startswith("D ")]


@given_by(with_node)
async def test_a_parameter_has_the_time_of_its_transaction_from_the_first_statement_on(node: Node) -> None:
    for condition, word in FORMS.items():
        async with await Wire.connect(node) as client:
            again = bind("", "s", [word]) + execute() + SYNC
            assert rows(await client.ask(parse(f"SELECT {condition}", "s") + again)) == ["t"]
            assert rows(await client.ask(again)) == ["t"]
            await client.ask(query("BEGIN"))
            assert rows(await client.ask(again)) == ["t"]


@given_by(with_node)
async def test_statements_share_a_time_up_to_the_end_of_their_transaction(node: Node) -> None:
    async with await Wire.connect(node) as client:
        await client.ask(parse("SELECT now()", "n") + parse("SELECT $1::timestamptz", "w") + SYNC)
        both = bind("", "n") + execute() + bind("", "w", [b"now"]) + execute()
        begin, commit = (parse(word) + bind() + execute() for word in ("BEGIN", "COMMIT"))
        times = rows(await client.ask(both + begin + both + commit + both + SYNC))
        times += rows(await client.ask(both + SYNC))
        times += rows(await client.ask(query("SELECT now()")))
        assert [times.index(time) for time in times] == [0, 0, 0, 0, 4, 4, 6, 6, 8]
