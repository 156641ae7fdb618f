"""Exempts a NULL from a domain's constraints if the value already has that domain. PURE.

An outer join or an empty subquery can produce NULL in any domain. PostgreSQL checks a value only when it is converted
to the domain, so such a NULL can be cast, passed and stored. ShardForge rechecks non-null values, which only costs
time.

Source: PostgreSQL 15, the notes of CREATE DOMAIN.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from shardforge.sql.bind import tree

type NullPaths = frozenset[tuple[int, ...]]
"""The parts of a value where NULL is exempt. Each is a path of field offsets, and includes all nested fields."""
NOWHERE: Final[NullPaths] = frozenset()
EVERYWHERE: Final[NullPaths] = frozenset({()})


def passing_nulls(checked: Any, paths: NullPaths, value: Any = None) -> Any:
    """Relax the checks that `in_domains` wrapped around `value`, so that NULLs at `paths` pass."""
    if not paths or checked is value:
        return checked
    if isinstance(checked, tree.DomainCast):
        checked = replace(checked, arg=passing_nulls(checked.arg, paths, value))
        if () not in paths:
            return checked
        is_null = tree.NullTest(tree.Placeholder(checked.type, checked.typmod), negated=False)
        checks = tuple((name, tree.BoolOp("or", (is_null, check))) for name, check in checked.checks)
        return replace(checked, not_null=False, checks=checks)
    if isinstance(checked, tree.ArrayCast):
        return replace(
            checked, arg=passing_nulls(checked.arg, paths, value), element=passing_nulls(checked.element, paths)
        )
    if isinstance(checked, tree.FieldChecks):
        return replace(checked, checks=tuple(passing_nulls(one, _field_paths(paths, one)) for one in checked.checks))
    return checked


def _field_paths(paths: NullPaths, check: Any) -> NullPaths:
    if () in paths:
        return paths
    while not isinstance(check, tree.FieldSelect):
        check = check.arg
    return frozenset(path[1:] for path in paths if path[0] == check.offset)
