"""What clients do with a transaction's number."""

from __future__ import annotations

from tests.inprocess import run


async def test_a_transaction_is_found_by_its_number(one, two) -> None:
    """As SQLAlchemy's tests and monitoring do, with the number in the statement's text, as text, or as it is."""
    await run(one, "BEGIN")
    [[number]] = await run(one, "SELECT txid_current()")
    for written in (str(number), f"'{number}'", f"'{number}'::text::xid", f"(SELECT '{number}'::xid)"):
        found = f"SELECT pid FROM pg_stat_activity WHERE backend_xid = {written}"
        assert await run(two, found) == [(one.process_id,)], written
    assert await run(one, f"SELECT txid_current() = {number}") == [(True,)]
    await run(one, "COMMIT")
    assert await run(two, f"SELECT count(*) FROM pg_stat_activity WHERE backend_xid = {number}") == [(0,)]
