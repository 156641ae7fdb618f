"""The literals of a text are the same whether its beginning is remembered or read again."""

from __future__ import annotations

import random

from shardforge.sql.parse import constants

PIECES = ['"', "'", "/*", "*/", "--", "\n", " ", " ", "WHERE ", " WHERE ", "a", "e", "1", ".", "$", ";", "-", "= 7"]
COLUMNS = "SELECT " + ", ".join(f'"t"."c{number}"' for number in range(12))


def test_a_long_beginning_changes_no_template():
    chance = random.Random(1)
    for _ in range(5000):
        rest = " " + "".join(chance.choices(PIECES, k=chance.randrange(9))) + " 5"
        short = constants.lift(rest)
        assert constants.lift(COLUMNS + rest) == (short and (COLUMNS + short[0], short[1])), rest


def test_a_long_beginning_is_read_once():
    constants._is_plain.cache_clear()
    for number in range(5):
        assert constants.lift(f"{COLUMNS} FROM t WHERE a = {number}")[1] == (number,)
    assert constants._is_plain.cache_info()[:2] == (4, 1)
