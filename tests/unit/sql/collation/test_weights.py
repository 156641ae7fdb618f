"""The keys of the C library's order: their bytes, what they tell, and their agreement with the library."""

from __future__ import annotations

import hashlib
import json
import random

import pyarrow as pa
import pytest

from shardforge.sql.types.collation import weights as table
from shardforge.sql.types.collation.columns import column_keys
from shardforge.sql.types.collation.orders import key_text, text_key
from shardforge.sql.types.collation.weights import WEIGHTS, weights
from tests.paths import ROOT
from tests.texts import texts

_RANDOM = random.Random(1)
ODD = [
    *("".join(_RANDOM.choices("aAbZ019 -_\x01\x7f", k=size)) for size in [*range(9)] * 40),
    *(unit * size for unit in ("a", "1 a", "é") for size in (252, 253, 254, 506, 3000)),
    "\U0010ffff",
]
SORTED = json.loads((ROOT / "tests/golden/collation/sorted.json").read_text("utf-8"))
"""Texts as PostgreSQL sorts them under en_US.UTF-8."""


def test_texts_sort_as_in_postgresql() -> None:
    assert sorted(sorted(SORTED), key=weights().key) == SORTED


def test_the_keys_that_indexes_hold_never_change() -> None:
    every = "".join(chr(code) for code in range(1, 0x1FB00, 7) if code not in table.CONTRACTIONS)
    digest = hashlib.sha256(b"\0".join(map(weights().key, [*SORTED, every, "Ab 1" * 600])))
    assert digest.hexdigest()[:16] == "c80e8868d591be63"


@pytest.mark.parametrize("order", [WEIGHTS, "de"])
def test_a_key_tells_its_text_and_is_the_same_in_a_whole_column(order: str) -> None:
    some = [*ODD, *texts(300)]
    keys = list(map(text_key(order), some))
    assert list(map(key_text(order), keys)) == some
    column = pa.array([*some, None])
    for start, end in ((0, len(column)), (5, 100), (0, 1), (0, 0), (len(some), len(column))):
        assert column_keys(column[start:end], order).to_pylist() == [*keys, None][start:end]


def test_the_short_way_for_ascii_has_the_order_of_the_long_one() -> None:
    short = sorted({text + "x" for text in ODD if len(text) < 9})
    assert sorted(short, key=weights().key) == sorted(short, key=lambda text: weights().key("é" + text))


def test_a_long_text_is_not_cut_amid_a_contraction() -> None:
    for size in range(table._PIECE - 2, table._PIECE + 2):
        composed, apart = (weights().key("a" * size + ending).split(b"\1")[:4] for ending in ("йод", "и\u0306од"))
        assert composed == apart


def test_the_key_of_a_text_begins_as_each_of_its_prefixes_says() -> None:
    for text in [*texts(500), *(f"a{one}{one}" for one in weights()._codes)]:
        key = weights().key(text)
        assert all(key.startswith(weights().beginning(text[:end])) for end in range(len(text) + 1)), text
    assert not weights().key("ak").startswith(weights().beginning("Al"))
