"""While nodes of release 0.6.0 may run, an expression that their text cannot express is refused."""

from unittest.mock import PropertyMock

import pytest

from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import answer

TABLE = "CREATE TABLE {} (a text, b text, CHECK ((a, b) {} ('a', 'a')))"


async def test_a_bytewise_row_comparison_is_not_stored_as_a_collated_one(session: Session) -> None:
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
        assert await answer(session, TABLE.format("collated", "<")) == []
        assert await answer(session, TABLE.format("bytewise", "~<~")) == "0A000"
    assert await answer(session, TABLE.format("bytewise", "~<~")) == []
