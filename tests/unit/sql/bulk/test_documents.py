"""A column of jsonb has the bytes that the type's input function gives each value."""

from __future__ import annotations

import json
from random import Random

import pyarrow as pa
import pytest

from shardforge.errors import DatabaseError
from shardforge.sql.bulk.documents import stored_documents
from shardforge.sql.types import oids
from shardforge.sql.types.json.codecs import parse_jsonb
from shardforge.storage.rows.valuecodec import variable

NUMBERS = ["0", "-0", "-0.0", "1.50", "0.00000001", "1e3", "1E-3", "12e+0", "9" * 30, "-" + "9" * 19, "7"]
TEXTS = ["", "a", "ab", "b", "é", "ü€", "zz", '"', "\\", "/", "\b\f\n\r\t", "\x01\x1f\x7f", "\u2028", "😀"]
WRONG = ["", " ", "01", "1.", "NaN", "-Infinity", "[1,]", "{} {}", '"\t"', '"\\u0000"', '"\\ud800"', "1e999999", "\f1"]


def document(random: Random, depth: int = 0) -> str:
    def text() -> str:
        return json.dumps(random.choice(TEXTS), ensure_ascii=random.random() < 0.3)

    kind, size = random.randrange(5 if depth < 3 else 3), random.randrange(5)
    if kind == 3:
        return f"[{', '.join(document(random, depth + 1) for _ in range(size))}]"
    if kind == 4:
        return f" {{{','.join(f'{text()} : {document(random, depth + 1)}' for _ in range(size))}}}\n"
    return [random.choice(NUMBERS), text(), random.choice(["true", "false", "null"])][kind]


def test_documents_are_stored_as_one_by_one() -> None:
    random = Random(1)
    texts = [document(random) for _ in range(2000)]
    stored, left = stored_documents(pa.array([*texts, None]))
    assert (stored[-1].as_py(), left[-1].as_py()) == (b"", False)
    for text, found, is_left in zip(texts, stored.to_pylist(), left.to_pylist(), strict=False):
        assert is_left == ("\\ud83d" in text), text
        assert is_left or found == variable(oids.JSONB).encode(parse_jsonb(text)), text


def test_what_the_type_refuses_is_left_to_it() -> None:
    for text in WRONG:
        with pytest.raises(DatabaseError):
            parse_jsonb(text)
    assert stored_documents(pa.array([*WRONG, "{}"]))[1].to_pylist() == [True] * len(WRONG) + [False]


def test_a_document_that_is_too_deep_to_be_written_again_is_left_to_the_type() -> None:
    texts = ["[" * 10_000 + "]" * 10_000, '{"a":' * 10_000 + "1" + "}" * 10_000, json.dumps([[{}]] * 2000)]
    assert stored_documents(pa.array(texts))[1].to_pylist() == [True, True, False]
