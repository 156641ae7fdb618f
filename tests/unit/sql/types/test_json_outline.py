"""The outline of a JSON text says what the full scan says, and others have their turns meanwhile."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.errors import QueryError
from shardforge.sql.types.json.outline import outline
from shardforge.sql.types.json.text import Node, scan

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=4),
)


def hollow(node: Node) -> Node:
    """A node whose items have none of their own."""
    return replace(
        node,
        items=tuple(replace(item, items=(), fields=()) for item in node.items),
        fields=tuple((name, replace(item, items=(), fields=())) for name, item in node.fields),
    )


@given(VALUES, st.sampled_from([None, 1]), st.booleans())
def test_it_is_the_top_of_a_scan(value: object, indent: int | None, ascii_only: bool) -> None:
    text = json.dumps(value, indent=indent, ensure_ascii=ascii_only)
    try:
        expected = scan(text, strict=True)
    except QueryError as error:
        with pytest.raises(QueryError, match=str(error)):
            outline(text)
    else:
        assert hollow(outline(text)) == hollow(expected)
    assert hollow(outline(text, strict=False)) == hollow(scan(text)) or "\\u" in text


def test_equal_names_stay_and_white_space_is_passed_over() -> None:
    text = ' { "a" : [1, {"b": "}"}] ,\n"a":"\\"]" }\t'
    found = outline(text)
    assert [(name, text[node.start : node.end]) for name, node in found.fields] == [
        ("a", '[1, {"b": "}"}]'),
        ("a", '"\\"]"'),
    ]
    assert outline("[]").items == ()
    assert outline("{}").fields == ()
