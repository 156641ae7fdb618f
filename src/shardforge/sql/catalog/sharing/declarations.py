"""Enforces the `versions.Declared` annotations on the fields of descriptors (stored object definitions). PURE.

During a rolling upgrade, a new node must not store a definition that old nodes would misread. A new field is therefore
annotated with the cluster version that it requires. `checked_version` runs whenever a descriptor is encoded, and
rejects the descriptor if it uses a field that not all nodes can read yet.

The annotation also states whether a copy of the object keeps the field, and `as_copied` resets those that it must not
keep. Both functions descend only into those parts of a descriptor whose types contain a matching field.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, TypeAliasType, cast, get_args

from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo, fields, replace

from shardforge.encoding.storedtypes import kind_of
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.expressions.contexts import needs_version_0_7, queries_in
from shardforge.sql.catalog.kinds import BY_STRUCT
from shardforge.sql.catalog.roles import has_trigger_switch
from shardforge.versions import OLDEST, ClusterVersion, Declared, too_early

Sought = Callable[[Declared], bool]


def checked_version(descriptor: Struct, allowed: ClusterVersion) -> ClusterVersion:
    """The oldest cluster version that reads a descriptor correctly. Raises: 55000 if it needs more than `allowed`."""
    used: list[tuple[Declared, str]] = []
    _with_defaults(descriptor, _is_new, used)
    kind = BY_STRUCT.get(type(descriptor))
    if kind is not None and kind.since > OLDEST:
        used.append((Declared(kind.since, copied=True), f"{kind.word}s"))
    used += [(Declared(ClusterVersion.V0_7, copied=True), name) for name in _new_values(descriptor)]
    since, name = max(((declared.since, name) for declared, name in used), default=(OLDEST, ""))
    if since > allowed:
        raise too_early(name, since)
    return max((declared.since for declared, _ in used if not declared.is_ignorable), default=OLDEST)


def _new_values(descriptor: Struct) -> Iterator[str]:
    """Describe the values that release 0.6.0 would misread in fields that it knows."""
    if needs_version_0_7(descriptor):
        yield "an expression with bindings"
    if has_trigger_switch(descriptor):  # the version mark shows that a superuser stored it
        yield 'a default for "event_triggers"'
    if any(one.bindings is not None and one.bindings.applies_implicit_cast() for one in queries_in(descriptor)):
        yield "a user-defined implicit cast in a stored query"
    casts = descriptor.casts if isinstance(descriptor, Routine) else ()
    if any(one.method == "b" and kind_of(one.source) != kind_of(one.target) for one in casts):
        yield "a cast WITHOUT FUNCTION between json and text"  # 0.6.0 would not check the syntax


def as_copied[S: Struct](descriptor: S) -> S:
    """A descriptor with the fields that copies do not keep reset to their defaults."""
    return cast("S", _with_defaults(descriptor, _is_not_copied, []))


def declaration_of(field: FieldInfo) -> Declared | None:
    """A field's `Declared` annotation, or None.

    Most fields that the previous release already had are not annotated. Copies keep such fields.
    """
    return next((one for one in _parts(field.type) if isinstance(one, Declared)), None)


def _parts(annotation: Any) -> tuple[Any, ...]:
    """The arguments of a type. `get_args` alone would miss a declaration behind a `type` statement."""
    return _parts(annotation.__value__) if isinstance(annotation, TypeAliasType) else get_args(annotation)


def _is_new(declared: Declared) -> bool:
    return declared.since > OLDEST


def _is_not_copied(declared: Declared) -> bool:
    return not declared.copied


def _with_defaults(value: Any, matches: Sought, used: list[tuple[Declared, str]]) -> Any:
    """Reset the matching fields to their defaults. Appends (annotation, name) to `used` for each one that changes."""
    if isinstance(value, tuple):
        return tuple(_with_defaults(item, matches, used) for item in value)
    if isinstance(value, dict):
        return {key: _with_defaults(item, matches, used) for key, item in value.items()}
    changed = {}
    for field, declared in _fields_towards(value.__class__, matches):
        old = getattr(value, field.name)
        if declared is None or not matches(declared):
            changed[field.name] = _with_defaults(old, matches, used)
        elif old != (default := field.default if field.default_factory is NODEFAULT else field.default_factory()):
            changed[field.name] = default
            used.append((declared, f'the {type(value).__name__.lower()} property "{field.name}"'))
    return replace(value, **changed) if changed else value


@cache
def _fields_towards(kind: Any, matches: Sought) -> list[tuple[FieldInfo, Declared | None]]:
    """The fields of a type that match, or that contain a nested field that matches, with their annotations."""

    def leads_there(part: Any) -> bool:
        if isinstance(part, Declared):
            return matches(part)
        return bool(_fields_towards(part, matches)) or any(map(leads_there, _parts(part)))

    is_struct = isinstance(kind, type) and issubclass(kind, Struct)
    return [(field, declaration_of(field)) for field in fields(kind) if leads_there(field.type)] if is_struct else []
