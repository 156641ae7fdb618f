"""The traces that calls leave in their session, and the calls that can see them.

`set_config` changes a setting, and `nextval` changes what `currval` gives. PostgreSQL goes row by row and from left to
right, so a later call sees such a trace and an earlier one does not. Where a statement has both kinds of calls, it must
neither move them apart nor compute them a batch at a time.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID

Traces: TypeAlias = int
"""A set of the following bits."""

SETTING: Final = 1
NUMBER: Final = 2
ROUTINE: Final = 4
"""A volatile function of users may leave either trace. Only calls that ask for one by name count as its readers."""

_LEFT_BY: Final = {"set_config": SETTING, "nextval": NUMBER, "setval": NUMBER}
_SEEN_BY: Final = {
    "current_setting": SETTING | ROUTINE,
    "currval": NUMBER | ROUTINE,
    "lastval": NUMBER | ROUTINE,
    "set_config": 0,
}
_SEEN_BY_ROUTINES: Final = {"i": 0, "s": SETTING | ROUTINE, "v": SETTING | NUMBER}
"""By their volatility. The order of volatile ones among themselves is kept in any case."""
_HARMLESS: Final = frozenset(
    {"random", "gen_random_uuid", "gen_random_bytes", "uuid_generate_v4", "clock_timestamp", "timeofday"}
    | {"uuidv4", "uuidv7", "random_normal", "array_shuffle", "array_sample"}
)
"""Volatile functions whose needless call nobody notices."""


def is_noticed(node: Any) -> bool:
    """Whether a node is a call that has a side effect of any kind."""
    if not isinstance(node, tree.Call) or node.volatile != "v":
        return False
    return node.proc >= FIRST_USER_OID or node.name not in _HARMLESS


def traces_of(value: Any) -> Traces:
    """The traces that the calls under `value` may leave."""
    found = 0
    for node in walk.nodes(value):
        if isinstance(node, tree.Call) and node.volatile == "v":
            found |= ROUTINE if node.proc >= FIRST_USER_OID else _LEFT_BY.get(node.name, 0)
    return found


def sees(value: Any, traces: Traces) -> bool:
    """Whether the result of something under `value` may depend on these traces."""
    return bool(traces) and any(_seen_by(node) & traces for node in walk.nodes(value))


def shows_order(value: Any) -> bool:
    """Whether one call under `value` can tell if another has been made."""
    return sees(value, traces_of(value))


def take_turns(values: Any, returning: tuple[tree.Expression, ...]) -> bool:
    """Whether it would show if a change computed the values of several rows before the RETURNING of the first."""
    if not returning:
        return False
    before, behind = traces_of(values), traces_of(returning) & ~ROUTINE
    return bool(before & behind) or sees(returning, before) or sees(values, behind)


def _seen_by(node: Any) -> Traces:
    if not isinstance(node, tree.Call):
        return SETTING if isinstance(node, tree.IoCast | tree.VirtualScan | tree.CteScan) else 0
    if node.proc >= FIRST_USER_OID:
        return _SEEN_BY_ROUTINES[node.volatile]
    return _SEEN_BY.get(node.name, 0 if node.volatile == "i" else SETTING)
