"""Resolves the polymorphic types (anyelement, anyarray, anycompatible, ...) of one call to actual types. PURE.

Source: PostgreSQL 15, src/backend/parser/parse_coerce.c (check_generic_type_consistency,
enforce_generic_type_consistency), section 38.2.5.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.encoding.storedtypes import multirange_of, range_of, subtype_of
from shardforge.errors import QueryError, unsupported
from shardforge.sql.types import oids
from shardforge.sql.types.registry import find_type, format_type

if TYPE_CHECKING:
    from shardforge.sql.bind.expressions.coercion import UserCasts

_ELEMENTS = frozenset({oids.ANYELEMENT, oids.ANYNONARRAY, oids.ANYENUM})
_COMPATIBLES = frozenset({oids.ANYCOMPATIBLE, oids.ANYCOMPATIBLENONARRAY})
_RANGES = frozenset({oids.ANYRANGE, oids.ANYMULTIRANGE, oids.ANYCOMPATIBLERANGE, oids.ANYCOMPATIBLEMULTIRANGE})
_PLAIN_RANGES = frozenset({oids.ANYRANGE, oids.ANYCOMPATIBLERANGE})
_COMPATIBLE_RANGES = frozenset({oids.ANYCOMPATIBLERANGE, oids.ANYCOMPATIBLEMULTIRANGE})
ROWS_OF_TABLES = "an array of a table's rows"
TYPES = _ELEMENTS | _COMPATIBLES | _RANGES | {oids.ANYARRAY, oids.ANYCOMPATIBLEARRAY}


def _element(oid: int) -> int:
    found = find_type(oid)
    return found.element if found is not None and found.length == -1 else 0


def _array(oid: int) -> int:
    found = find_type(oid)
    if found is None:
        raise unsupported(ROWS_OF_TABLES)
    if not found.array:
        raise QueryError(f"could not find array type for data type {format_type(oid)}", "42704")
    return found.array


def consistent(actual: Sequence[int], declared: Sequence[int], casts: UserCasts) -> bool:
    """Whether the actual argument types resolve the polymorphic types consistently."""
    element = array = 0
    non_array = False
    compatible: list[int] = []
    ranges: dict[bool, int] = {}
    """The range type for anycompatiblerange (True) and for anyrange (False)."""
    for given, declared_type in zip(actual, declared, strict=True):
        non_array |= declared_type == oids.ANYNONARRAY
        if given == oids.UNKNOWN:
            continue
        if declared_type in _ELEMENTS:
            if declared_type == oids.ANYENUM and not _is_enum(given):
                return False
            if element and given != element:
                return False
            element = given
        elif declared_type == oids.ANYARRAY:
            if array and given != array:
                return False
            array = given
        elif declared_type in _COMPATIBLES:
            if declared_type == oids.ANYCOMPATIBLENONARRAY and _element(given):
                return False
            compatible.append(given)
        elif declared_type == oids.ANYCOMPATIBLEARRAY:
            if not _element(given):
                return False
            compatible.append(_element(given))
        elif declared_type in _RANGES:
            found = given if declared_type in _PLAIN_RANGES else range_of(given)
            family = declared_type in _COMPATIBLE_RANGES
            if not subtype_of(found) or ranges.setdefault(family, found) != found:
                return False
            if family:
                compatible.append(subtype_of(found))
    if array and array != oids.ANYARRAY:
        inner = _element(array)
        if not inner or (element and element != inner):
            return False
        element = inner
    if False in ranges:
        inner = subtype_of(ranges[False])
        if element and element != inner:
            return False
        element = inner
    if non_array and element and _element(element):
        return False
    if not compatible:
        return True
    common = _common(compatible, casts)
    return isinstance(common, int) and (True not in ranges or subtype_of(ranges[True]) == common)


def _is_enum(oid: int) -> bool:
    found = find_type(oid)
    return found is not None and found.kind == "e"


def _common(types: Sequence[int], casts: UserCasts) -> int | tuple[int, int]:
    from shardforge.sql.bind.expressions.coercion import can_coerce, common_type

    found = common_type(types, casts)
    if isinstance(found, int) and not all(can_coerce(t, found, casts) for t in types):
        return types[0], found
    return found


class _Solution:
    """The actual types that the polymorphic types of one call resolve to."""

    def __init__(self, actual: Sequence[int], declared: Sequence[int], casts: UserCasts) -> None:
        self.element = self.array = self.compatible = 0
        self.ranges: dict[bool, int] = {}
        """The range type for anycompatiblerange (True) and for anyrange (False)."""
        self._non_array = self._enum = False
        self._solve_elements(actual, declared)
        self._solve_compatible(actual, declared, casts)

    def _solve_elements(self, actual: Sequence[int], declared: Sequence[int]) -> None:
        present = False
        for given, declared_type in zip(actual, declared, strict=True):
            if declared_type in _RANGES:
                present |= declared_type not in _COMPATIBLE_RANGES
                if given != oids.UNKNOWN:
                    self._solve_range(given, declared_type)
                continue
            if declared_type not in _ELEMENTS and declared_type != oids.ANYARRAY:
                continue
            present = True
            self._non_array |= declared_type == oids.ANYNONARRAY
            self._enum |= declared_type == oids.ANYENUM
            if given == oids.UNKNOWN:
                continue
            if declared_type == oids.ANYARRAY:
                self._check_same_type("anyarray", self.array, given)
                self.array = given
            else:
                self._check_same_type("anyelement", self.element, given)
                self.element = given
        if not present:
            return
        if self.array:
            self._reconcile("anyarray", self.array, self._array_element())
        if False in self.ranges:
            self._reconcile("anyrange", self.ranges[False], subtype_of(self.ranges[False]))
        if not self.element:
            raise QueryError("could not determine polymorphic type because input has type unknown", "42804")
        if self._non_array and _element(self.element):
            raise QueryError(
                f"type matched to anynonarray is an array type: {format_type(self.element)}",
                "42804",
            )
        if self._enum and not _is_enum(self.element):
            raise QueryError(f"type matched to anyenum is not an enum type: {format_type(self.element)}", "42804")

    def _solve_range(self, given: int, declared_type: int) -> None:
        name = format_type(declared_type)
        found = given if declared_type in _PLAIN_RANGES else range_of(given)
        if not subtype_of(found):
            kind = "range" if declared_type in _PLAIN_RANGES else "multirange"
            raise QueryError(f"argument declared {name} is not a {kind} type but type {format_type(given)}", "42804")
        self._check_same_type(name, self.ranges.setdefault(declared_type in _COMPATIBLE_RANGES, found), found)

    def _array_element(self) -> int:
        inner = _element(self.array)
        if self.array == oids.ANYARRAY:
            inner = oids.ANYELEMENT
        if not inner:
            raise QueryError(
                f"argument declared anyarray is not an array but type {format_type(self.array)}",
                "42804",
            )
        return inner

    def _reconcile(self, name: str, container: int, inner: int) -> None:
        """Resolve anyelement to `inner`, the element type of an argument of type `container`."""
        if self.element and self.element != inner:
            raise QueryError(
                f"argument declared {name} is not consistent with argument declared anyelement",
                "42804",
                detail=f"{format_type(container)} versus {format_type(self.element)}",
            )
        self.element = inner

    @staticmethod
    def _check_same_type(name: str, known: int, given: int) -> None:
        if known and known != given:
            raise QueryError(
                f'arguments declared "{name}" are not all alike',
                "42804",
                detail=f"{format_type(known)} versus {format_type(given)}",
            )

    def _solve_compatible(self, actual: Sequence[int], declared: Sequence[int], casts: UserCasts) -> None:
        found = []
        present = False
        for given, declared_type in zip(actual, declared, strict=True):
            if declared_type in _COMPATIBLES:
                present = True
                found.append(given)
            elif declared_type == oids.ANYCOMPATIBLEARRAY:
                present = True
                if given == oids.UNKNOWN:
                    continue
                if not _element(given):
                    raise QueryError(
                        "argument declared anycompatiblearray is not an array but type " + format_type(given),
                        "42804",
                    )
                found.append(_element(given))
            elif declared_type in _COMPATIBLE_RANGES:
                present = True
                if True in self.ranges:
                    found.append(subtype_of(self.ranges[True]))
        if not present:
            return
        if not found:
            raise QueryError(
                "could not determine polymorphic type anycompatible because input has type unknown",
                "42804",
            )
        common = _common(found, casts)
        if not isinstance(common, int):
            left, right = common
            raise QueryError(
                "arguments of anycompatible family cannot be cast to a common type",
                "42804",
                detail=f"{format_type(left)} versus {format_type(right)}",
            )
        self.compatible = common

    def actual_type(self, declared: int) -> int:
        """The actual type that a declared type resolves to."""
        if declared in _ELEMENTS:
            return self.element
        if declared == oids.ANYARRAY:
            return self.array or _array(self.element)
        if declared in _COMPATIBLES:
            return self.compatible
        if declared == oids.ANYCOMPATIBLEARRAY:
            return _array(self.compatible)
        if declared in _RANGES:
            found = self.ranges.get(declared in _COMPATIBLE_RANGES, 0)
            if not found:
                text = f"could not determine polymorphic type {format_type(declared)} because input has type unknown"
                raise QueryError(text, "42804")
            return found if declared in _PLAIN_RANGES else multirange_of(found)
        return declared


def enforce(
    actual: Sequence[int], declared: Sequence[int], result: int, casts: UserCasts = None
) -> tuple[tuple[int, ...], int]:
    """The required argument types and the result type of a call. Raises: 42804 if the arguments are inconsistent.

    `casts` is not needed for arguments that are already converted.
    """
    if result not in TYPES and not any(declared_type in TYPES for declared_type in declared):
        return tuple(declared), result
    solution = _Solution(actual, declared, casts)
    return tuple(map(solution.actual_type, declared)), solution.actual_type(result)
