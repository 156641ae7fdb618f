"""Nodes of this release and of the previous one can read what the other sends and stores."""

from __future__ import annotations

import json
from typing import get_args

import msgspec
import pytest

from shardforge.node.reports import AddressBook, NodeReport
from shardforge.shard import previous, wire
from shardforge.shard.leader import messages, watch_messages
from shardforge.versions import OLDEST
from tests.golden.forms import RECORDED, fits, forms, methods, shape_of

PREVIOUS = json.loads(RECORDED.read_text(encoding="utf-8"))
IN_BYTES = {previous.REPORT_WITH_BOOK.name: tuple[AddressBook, NodeReport]}
"""What the bytes of the methods in `shard/previous.py` hold."""


def test_every_form_of_the_previous_release_has_only_grown() -> None:
    now = forms() | {f"method {name}": shape_of(kind) for name, kind in IN_BYTES.items()}
    changed = [name for name, shape in PREVIOUS.items() if not fits(shape, now.get(name))]
    assert not changed, "give the new form a name or tag of its own, and keep the old one (docs/design/upgrades.md)"


def test_a_method_says_whether_the_previous_release_lacks_it() -> None:
    wrong = [name for name, one in methods().items() if (one.since > OLDEST) == (f"method {name}" in PREVIOUS)]
    assert not wrong, "see `Method.since`"


def test_every_call_and_answer_stands_in_its_union() -> None:
    kinds = {
        one
        for one in (vars(messages) | vars(watch_messages)).values()
        if hasattr(one, "__struct_config__") and isinstance(one, type)
    }
    assert {one for one in kinds if one.__struct_config__.tag} == {*get_args(wire.AnyCall), *get_args(wire.AnyAnswer)}


def message(*fields: tuple[object, ...], tag: int = 1) -> object:
    return shape_of(list[msgspec.defstruct("Message", fields, array_like=True, tag=tag)])


@pytest.mark.parametrize(
    ("new", "readable"),
    [
        (message(("renamed", int), ("b", str)), True),
        (message(("a", int), ("b", str), ("c", int, 0)), True),
        (message(("a", int), ("b", str), ("c", int)), False),
        (message(("b", str), ("a", int)), False),
        (message(("a", int)), False),
        (message(("a", int), ("b", str), tag=2), False),
    ],
)
def test_the_comparison_accepts_only_new_fields_with_defaults(new: object, readable: bool) -> None:
    assert fits(message(("a", int), ("b", str)), new) == readable
