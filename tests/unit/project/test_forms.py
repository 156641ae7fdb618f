"""Nodes of this release and of the previous one can read what the other sends and stores."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, get_args

import msgspec
import pytest
from msgspec import inspect

from shardforge.errors import DatabaseError
from shardforge.shard.transport import wire
from shardforge.sql.catalog.kinds import Descriptor
from shardforge.sql.catalog.sharing.declarations import checked_version, declaration_of
from shardforge.versions import OLDEST
from tests.golden.forms import RECORDED, fits, forms, methods, shape_of

PREVIOUS = json.loads(RECORDED.read_text(encoding="utf-8"))


@pytest.mark.interpreted
def test_every_form_of_the_previous_release_has_only_grown() -> None:
    now = forms()
    changed = [name for name, shape in PREVIOUS.items() if not fits(shape, now.get(name))]
    assert not changed, "give the new form a name or tag of its own, and keep the old one (docs/internals/upgrades.md)"


def test_a_method_or_call_says_whether_the_previous_release_lacks_it() -> None:
    kinds = {f"method {name}": one for name, one in methods().items()}
    kinds |= {f"call {one.__struct_config__.tag}": one for one in get_args(wire.AnyCall)}
    wrong = [name for name, one in kinds.items() if (one.since > OLDEST) == (name in PREVIOUS)]
    assert not wrong, "see `Method.since` and `Call.since`"


def misdeclared(info: Any, old: Any) -> Iterator[str]:
    """The fields, at any depth, that a recorded shape lacks but that are not declared new, or vice versa."""
    if isinstance(info, inspect.StructType) and old != "itself":
        for field, declared in zip(info.fields, map(declaration_of, msgspec.structs.fields(info.cls)), strict=True):
            if field.name in old["fields"]:
                yield from misdeclared(field.type, old["fields"][field.name])
            if (field.name in old["fields"]) == (declared is not None and declared.since > OLDEST):
                yield f"{info.cls.__name__}.{field.name}"
    elif isinstance(info, inspect.UnionType):
        for one, shape in zip(info.types, old["one of"], strict=True):
            yield from misdeclared(one, shape)
    elif isinstance(info, inspect.CollectionType | inspect.DictType):
        yield from misdeclared(info.value_type if isinstance(info, inspect.DictType) else info.item_type, old[-1])


def test_a_field_of_a_descriptor_says_whether_the_previous_release_lacks_it() -> None:
    """An old node ignores such a field, and drops it when it writes the descriptor again."""
    for kind in get_args(Descriptor):
        if (old := PREVIOUS.get(f"stored {kind.__name__}")) is not None:
            assert not set(misdeclared(inspect.type_info(kind), old)), "see `Declared`"
        else:  # a new kind waits for the version, whatever its fields hold
            with pytest.raises(DatabaseError) as refusal:
                checked_version(kind(*(0 for field in msgspec.structs.fields(kind) if field.required)), OLDEST)
            assert refusal.value.sqlstate == "55000"


async def test_the_calls_that_can_be_read_are_those_that_have_a_handler(node) -> None:
    assert set(get_args(wire.AnyCall)) == set(node.services.leaders.handlers)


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
