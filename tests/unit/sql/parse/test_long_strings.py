"""A statement with strings of many megabytes has the tree that the parser gives of all of it."""

from __future__ import annotations

import pytest

from shardforge.scheduler import sliced
from shardforge.sql.parse import long_strings, parse

LONG = "größer als ''alles'' -- $$ "


@pytest.mark.parametrize(
    ("text", "is_shortened"),
    [
        (f"SELECT 'a', '{LONG}', b FROM t", True),
        (f"SELECT 'é', '{LONG}' || '{LONG[::-1]}', 1 + 1;  ", True),
        (f"SELECT 'a'\n'{LONG}'\n'b', 1", True),
        (f"INSERT INTO \"odd'name\" VALUES ($1, '{LONG}'::bytea, a$b$c, $x$it's$x$) -- it's", True),
        (f"/* it's */ SELECT 'long string 0', '{LONG}' AS \"it's\", 2", True),
        (f"SELECT E'it\\'s', '{LONG}'", False),
        (f"SELECT '{LONG}'; SELECT 2", False),
        ("SELECT 'short', 1", False),
    ],
)
def test_the_tree_is_the_same(text: str, is_shortened: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = parse(text)
    monkeypatch.setattr(sliced, "PIECE", 7)
    monkeypatch.setattr(sliced, "SMALL", 7)
    monkeypatch.setattr(long_strings, "_LONG", 10)
    found = []
    restored = long_strings.Shortened.restored

    def noted(short: long_strings.Shortened, node: object) -> object:
        found.append(short.text)
        return restored(short, node)

    monkeypatch.setattr(long_strings.Shortened, "restored", noted)
    assert parse(text) == expected
    assert bool(found) == is_shortened
    assert all(LONG not in short for short in found)
