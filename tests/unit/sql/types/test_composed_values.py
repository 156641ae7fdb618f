"""Ranges and composite values: their binary and stored forms read back, and what is cut short is refused."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from shardforge.encoding.storedtypes import COMPOSITE_OIDS, range_type_oid
from shardforge.errors import QueryError
from shardforge.sql.types import oids, registry
from shardforge.sql.types.values import Record
from shardforge.storage.rows import valuecodec
from tests.unit.sql.functions.test_golden import Settings

PLACE = COMPOSITE_OIDS.start + 2
FIELDS = (("street", oids.TEXT, -1), ("number", oids.INT4, -1), ("open", oids.INT4RANGE, -1))


class Session(Settings):
    """Settings with a catalog that knows one composite type."""

    catalog = SimpleNamespace(
        row_fields=lambda oid: FIELDS,
        declared_types=lambda oid: tuple(field[1] for field in FIELDS),
        format_type=lambda oid, typmod: str(oid),
    )


TEXTS = {
    oids.INT4RANGE: ["empty", "[1,5)", "(,5)", "[1,)", "(,)"],
    3906: ["(1.50,2]", "[1.0,1.0]"],
    3912: ["[2024-01-01,infinity)"],
    4451: ["{}", "{[1,3),[7,9)}"],
    range_type_oid(oids.TEXT, 7): ['("a,b","c""d"]'],
    PLACE: ['("Main, street",5,"[1,3)")', "(,,)", '("",,empty)'],
    PLACE + 1: ['{"(a,1,)",NULL,"(b,,empty)"}'],
}


@pytest.mark.parametrize(("oid", "text"), [(oid, text) for oid, texts in TEXTS.items() for text in texts])
def test_a_value_reads_back_from_every_form(oid: int, text: str) -> None:
    settings = Session()
    value: Any = registry.input_function(oid, settings)(text)
    assert registry.output_function(oid, settings)(value) == text
    sent = registry.send_function(oid, settings)(value)
    receive = registry.receive_function(oid, settings)
    assert receive(sent) == value
    stored = valuecodec.variable(oid)
    found = stored.decode(stored.encode(value))
    assert found == value
    if isinstance(value, Record):
        assert (found.types, found.names) == (value.types, value.names)
    for wrong in [*(sent[:end] for end in range(len(sent))), sent + b"\0"]:
        with pytest.raises(QueryError):
            receive(wrong)


@pytest.mark.parametrize("text", ["", "(a,1", "a,1,)", "(a,1,) x", "(a,1)", "(a,1,,)", "(a,x,)", '("a,1,)'])
def test_a_malformed_literal_is_refused(text: str) -> None:
    with pytest.raises(QueryError) as caught:
        registry.input_function(PLACE, Session())(text)
    assert caught.value.sqlstate == "22P02"
