"""What a range type requires of a user-defined subtype_diff function."""

from __future__ import annotations

from unittest.mock import PropertyMock

import pytest

from shardforge.sql.session.session import Session
from shardforge.versions import OLDEST, VersionGate
from tests.inprocess import answer, run, run_script

GAP = "CREATE FUNCTION gap(int, int) RETURNS float8 IMMUTABLE LANGUAGE sql AS 'SELECT $1 - $2'"
RANGE = "CREATE TYPE r AS RANGE (subtype = int, subtype_diff = gap)"


async def test_a_user_defined_subtype_diff_waits_for_the_upgrade(session: Session) -> None:
    await run(session, GAP)
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(VersionGate, "version", PropertyMock(return_value=OLDEST), raising=False)
        assert await answer(session, RANGE) == "55000"
    assert await answer(session, RANGE) == []


async def test_a_subtype_diff_needs_the_privilege_to_execute_it(session: Session) -> None:
    await run_script(session, f"{GAP}; CREATE ROLE ann; GRANT CREATE ON SCHEMA public TO ann")
    await run_script(session, "REVOKE EXECUTE ON FUNCTION gap FROM PUBLIC; SET ROLE ann")
    assert await answer(session, RANGE) == "42501"
