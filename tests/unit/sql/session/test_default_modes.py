"""The default modes of transactions hold from the next transaction on, as in PostgreSQL."""

from __future__ import annotations

import pytest

from tests.inprocess import run, run_script, session_of


@pytest.mark.parametrize(
    ("mode", "old", "new"),
    [("isolation", "read committed", "serializable"), ("read_only", "off", "on"), ("deferrable", "off", "on")],
)
async def test_a_new_default_leaves_the_present_transaction_as_it_is(node, mode: str, old: str, new: str) -> None:
    change = f"SET default_transaction_{mode} = '{new}'"
    note = f"SELECT set_config('app.seen', current_setting('transaction_{mode}'), false)"
    for script in (f"{change}; {note}", f"BEGIN; {change}; {note}; COMMIT", f"{change}; BEGIN; {note}; COMMIT"):
        session = session_of(node)
        await run_script(session, script)
        assert await run(session, "SHOW app.seen") == [(old,)], script
        assert await run(session, f"SHOW transaction_{mode}") == [(new,)], script
