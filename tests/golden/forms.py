"""The forms that nodes send and store, as plain data, and whether two releases can read each other's.

`sim/previous_forms.json` has those of the previous release. It was written by
    PYTHONPATH=<checkout of that release>/src:<this checkout> python -m tests.golden.forms
"""

from __future__ import annotations

import importlib
import json
import re
from pathlib import Path
from typing import Any, get_args

import msgspec
from msgspec import inspect

import shardforge
from shardforge.cluster.key import ClusterKey
from shardforge.cluster.members import Member
from shardforge.node.membership.address import ANNOUNCE, Announcement
from shardforge.raft.messages import Message
from shardforge.rpc.calls import Method
from shardforge.server.server import CANCEL
from shardforge.shard.client import client
from shardforge.shard.snapshot import transfer
from shardforge.shard.state import command
from shardforge.shard.state.ledger import Ledger
from shardforge.shard.timeline.horizon import ProtectedTimestamp
from shardforge.shard.transport import wire
from shardforge.sql.catalog import descriptors, extensions, indexes, named_objects
from shardforge.sql.catalog.replication.slots import Slot
from shardforge.txn.shards.shardmap import ShardRow
from tests.paths import ROOT

RECORDED = ROOT / "src" / "shardforge" / "sim" / "previous_forms.json"
_OF_SNAPSHOTS = (transfer.METHOD, transfer.PRESENT, transfer.LIST_FILES, transfer.FILE_PIECE, transfer.TAKEN)
AS_BYTES = (CANCEL, client.LOCATE, wire.METHOD, *_OF_SNAPSHOTS)
"""Methods that have no `Method`."""
RETIRED = ("method halve", "method reshape.page")
"""The previous release sends these only in a cluster whose version is older than its own."""
STORED = (
    command.Intent,
    command.Record,
    command.Applied,
    Ledger,
    Member,
    ClusterKey,
    ShardRow,
    ProtectedTimestamp,
    Slot,
)


def methods() -> dict[str, Method[Any, Any]]:
    """All methods of the product, by their names."""
    source, found = Path(shardforge.__file__).parent, {}
    for file in sorted(source.rglob("*.py")):
        if re.search(r"\b(Method|Question)\(", file.read_text(encoding="utf-8")):
            module = importlib.import_module(".".join(file.relative_to(source.parent).with_suffix("").parts))
            values = [getattr(value, "method", value) for value in vars(module).values()]
            found |= {value.name: value for value in values if isinstance(value, Method)}
    return found


def forms() -> dict[str, Any]:
    """The shape of each form, by its name."""
    kinds: dict[str, Any] = {f"method {name}": tuple[one.takes, one.gives] for name, one in methods().items()}
    kinds |= {f"method {name}": tuple[bytes, bytes] for name in AS_BYTES}
    kinds |= {f"method {ANNOUNCE}": tuple[Announcement, str], "raft": Message}
    tagged = {"call": get_args(wire.AnyCall), "answer": get_args(wire.AnyAnswer), "command": get_args(command.Command)}
    for family, members in tagged.items():
        kinds |= {f"{family} {one.__struct_config__.tag}": one for one in members if one.__struct_config__.tag}
    modules = (descriptors, extensions, indexes, named_objects)
    catalog = [one for module in modules for one in vars(module).values() if _is_struct(one)]
    kinds |= {f"stored {kind.__name__}": kind for kind in (*STORED, *catalog)}
    return {name: shape_of(kind) for name, kind in sorted(kinds.items())}


def _is_struct(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, msgspec.Struct) and value is not msgspec.Struct


def shape_of(kind: Any) -> Any:
    """What a type is in MessagePack, without the names that do not travel."""
    return _shape(inspect.type_info(kind), ())


def _shape(info: Any, around: tuple[type, ...]) -> Any:
    if isinstance(info, inspect.StructType | inspect.NamedTupleType):
        if info.cls in around:
            return "itself"
        by_name = isinstance(info, inspect.StructType) and not info.array_like
        names = [field.encode_name if by_name else str(place) for place, field in enumerate(info.fields)]
        fields = dict(zip(names, info.fields, strict=True))
        return {
            "tag": getattr(info, "tag", None),
            "fields": {name: _shape(field.type, (*around, info.cls)) for name, field in fields.items()},
            "required": [name for name, field in fields.items() if field.required],
            "grows": isinstance(info, inspect.StructType),
        }
    if isinstance(info, inspect.UnionType):
        return {"one of": [_shape(one, around) for one in info.types]}
    if isinstance(info, inspect.TupleType):
        return ["tuple", *(_shape(one, around) for one in info.item_types)]
    if isinstance(info, inspect.CollectionType):
        return ["list", _shape(info.item_type, around)]
    if isinstance(info, inspect.DictType):
        return ["dict", _shape(info.key_type, around), _shape(info.value_type, around)]
    if isinstance(info, inspect.EnumType):
        return {"one of": [repr(member.value) for member in info.cls]}
    return type(info).__name__.removesuffix("Type").lower()


def fits(old: Any, new: Any) -> bool:
    """Whether the new shape is the old one, but for added fields with defaults and added members of unions."""
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(fits, old, new))
    if not isinstance(old, dict) or not isinstance(new, dict) or old.keys() != new.keys():
        return bool(old == new)
    if "one of" in old:
        return all(any(fits(one, other) for other in new["one of"]) for one in old["one of"])
    kept = all(name in new["fields"] and fits(shape, new["fields"][name]) for name, shape in old["fields"].items())
    room = old["grows"] or old["fields"].keys() == new["fields"].keys()
    return kept and room and old["tag"] == new["tag"] and set(new["required"]) <= set(old["required"])


if __name__ == "__main__":
    kept = [(name, shape) for name, shape in forms().items() if name not in RETIRED]
    lines = [f"{json.dumps(name)}:{json.dumps(shape, separators=(',', ':'))}" for name, shape in kept]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
