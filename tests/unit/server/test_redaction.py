"""No constant of a statement reaches a log or a trace."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.server.redaction import redacted


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ('SELECT a1, "x\'5" FROM t2 WHERE b=$1 AND c = 5', 'SELECT a1, "x\'5" FROM t2 WHERE b=$1 AND c = ?'),
        ("VALUES ('it''s', E'a\\'b', $$x'$$, $q$ $$ $q$, U&'d', x'1F')", "VALUES (?, ?, ?, ?, ?, ?)"),
        ("SELECT 1.5e-3, .5, 0x1F, -7, a[1:2], 1_000", "SELECT ?, ?, ?, -?, a[?:?], ?"),
        ("SELECT 1 -- it's 5\n, 2 /* 'x */ , 'y'", "SELECT ? \n, ?  , ?"),
        ("SELECT /* /* */ ' */ 'x', E'a' -- c\n'\\' y'", "SELECT  ?, ?"),
        ("ALTER/**/ROLE ann -- c\rPASSWORD unquoted", "ALTER ROLE ann \rPASSWORD ..."),
        ("SELECT 'never closed", "SELECT ?"),
        ("CREATE TABLE t (a varchar(3) DEFAULT 'x')", "CREATE TABLE t (a varchar(?) DEFAULT ?)"),
        ("alter user ann with password 'x' login", "alter user ann with password ..."),
        ("CREATE ROLE ann PASSWORD unquoted", "CREATE ROLE ann PASSWORD ..."),
        ("SELECT password FROM users", "SELECT password FROM users"),
    ],
)
def test_constants_are_left_out(text: str, shown: str) -> None:
    assert redacted(text) == shown


@given(
    secret=st.text(min_size=1).filter(lambda text: "'" not in text), before=st.sampled_from(["", "SELEC ", "-- x\n"])
)
def test_a_string_is_never_shown(secret: str, before: str) -> None:
    assert redacted(f"{before}INSERT INTO t VALUES ('{secret}')").endswith("INSERT INTO t VALUES (?)")
