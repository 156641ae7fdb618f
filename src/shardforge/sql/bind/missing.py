"""Builds the errors for unknown names, with hints that suggest similar columns or tables.

Source: PostgreSQL 15, src/backend/parser/parse_relation.c (errorMissingColumn, errorMissingRTE,
updateFuzzyAttrMatchState).
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind.scope import Scope

DISTANCE_MAX: Final = 3
"""Maximum edit distance of a suggested name."""


def missing_column(scope: Scope, name: str, location: int | None, *, qualifier: str | None = None) -> QueryError:
    """Error 42703, with a hint if the query has a column of the same or a similar name."""
    label = f'column "{name}"' if qualifier is None else f"column {qualifier}.{name}"
    hint = _hint(scope, name, qualifier)
    return scope.shared.error(f"{label} does not exist", "42703", location, hint=hint)


def _hint(scope: Scope, name: str, qualifier: str | None) -> str:
    nearest, found = DISTANCE_MAX + 1, list[str]()
    for level in scope.levels():
        for visible in level.namespace:
            if not visible.relation or not visible.alias:
                continue
            penalty = 0 if qualifier is None else _distance(qualifier, visible.alias, DISTANCE_MAX + 1)
            for column in visible.columns:
                if column.hidden:
                    continue
                if column.name == name and penalty == 0:
                    return (
                        f'There is a column named "{name}" in table "{visible.alias}", but it cannot be '
                        "referenced from this part of the query."
                    )
                distance = _distance(column.name, name, nearest)
                if distance > len(name) // 2:
                    continue
                distance += penalty
                if distance < nearest:
                    nearest, found = distance, [f'"{visible.alias}.{column.name}"']
                elif distance == nearest and len(found) == 2:
                    nearest, found = distance - 1, []  # a three-way tie, so require a closer match
                elif distance == nearest <= DISTANCE_MAX:
                    found.append(f'"{visible.alias}.{column.name}"')
    return f"Perhaps you meant to reference the column {' or the column '.join(found)}." if found else ""


def _distance(a: str, b: str, limit: int) -> int:
    """Levenshtein distance. The result is exact only up to `limit`."""
    if abs(len(a) - len(b)) > limit:
        return limit + 1
    row = list(range(len(b) + 1))
    for i, x in enumerate(a, 1):
        previous, row[0] = row[0], i
        for j, y in enumerate(b, 1):
            previous, row[j] = row[j], min(row[j] + 1, row[j - 1] + 1, previous + (x != y))
    return row[-1]


def _invalid_reference(scope: Scope, name: str, location: int | None, hint: str) -> QueryError:
    message = f'invalid reference to FROM-clause entry for table "{name}"'
    return scope.shared.error(message, "42P01", location, hint=hint)


def missing_relation(scope: Scope, name: str, location: int | None) -> QueryError:
    """42P01 for a qualifier that names nothing in FROM."""
    hidden = f'There is an entry for table "{name}", but it cannot be referenced from this part of the query.'
    for level in scope.levels():
        for visible in level.namespace:
            item = visible.item
            if item.relation_name == name and visible.alias != name and visible.relation:
                hint = f'Perhaps you meant to reference the table alias "{visible.alias}".'
                return _invalid_reference(scope, name, location, hint)
            if visible.alias == name:
                return _invalid_reference(scope, name, location, hidden)
        if name in level.hidden:
            return _invalid_reference(scope, name, location, hidden)
    return scope.shared.error(f'missing FROM-clause entry for table "{name}"', "42P01", location)
