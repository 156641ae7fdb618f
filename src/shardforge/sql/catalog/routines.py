"""Indexes the functions and procedures of a database for one catalog snapshot.

The index is immutable. A change creates a new index, so snapshots can share one. Each routine is also held as a pg_proc
row, because the binder resolves calls against those rows together with the built-in ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.scheduler.shared_map import Members, SharedMap, members, move_member, shared
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Routine
from shardforge.sql.catalog.extensions import Extension, Extensions
from shardforge.sql.catalog.routine_parts import Cast, Operator, Parameter
from shardforge.sql.types.registry import find_type

STORED_ROUTINE: Final = "pg_catalog.routine_"
"""The legacy expression format writes a function as this prefix, its oid, and the oid of the call's result type."""
INPUT_MODES: Final = ("i", "b", "v")
OUTPUT_MODES: Final = ("o", "b", "t")
POLYMORPHIC_ARRAYS: Final = {2277: 2283, 5078: 5077}
"""Maps anyarray and anycompatiblearray to their polymorphic element types."""


class Known(NamedTuple):
    """A routine and its row of pg_proc."""

    routine: Routine
    row: pgdata.ProcRow


def inputs(routine: Routine) -> tuple[Parameter, ...]:
    """The input parameters of a routine."""
    return tuple(p for p in routine.parameters if p.mode in INPUT_MODES)


def outputs(routine: Routine) -> tuple[Parameter, ...]:
    """The output parameters of a routine."""
    return tuple(p for p in routine.parameters if p.mode in OUTPUT_MODES)


def signature(routine: Routine) -> str:
    """A routine's name and input types, which are unique within its schema."""
    return f"{routine.name}({','.join(str(p.type_oid) for p in inputs(routine))})"


def _element(array: int) -> int:
    found = find_type(array)
    return POLYMORPHIC_ARRAYS.get(array, 0) or (0 if found is None else found.element)


def row_of(routine: Routine, *, declared: bool = False) -> pgdata.ProcRow:
    """The routine's pg_proc row for call resolution. With `declared`, it keeps domains, as pg_proc shows them."""

    def type_of(parameter: Parameter) -> int:
        return parameter.declared if declared else parameter.type_oid

    parameters = routine.parameters
    arguments = inputs(routine) if routine.kind != "p" else parameters  # CALL also passes OUT parameters
    has_modes = any(p.mode != "i" for p in parameters)
    variadic = next((p for p in arguments if p.mode == "v"), None)
    named = any(p.name for p in parameters)
    return pgdata.ProcRow(
        oid=routine.id,
        proname=routine.name,
        prosrc=routine.source,
        prolang=routine.language,
        prokind=routine.kind,
        proretset=routine.returns_set,
        proisstrict=routine.strict,
        provolatile=routine.volatility,
        provariadic=0 if variadic is None else _element(variadic.type_oid),
        prorettype=(routine.result_domain or routine.result_type) if declared else routine.result_type,
        proargtypes=tuple(map(type_of, arguments)),
        proallargtypes=tuple(map(type_of, parameters)) if has_modes else (),
        proargmodes=tuple(p.mode for p in parameters) if has_modes else (),
        proargnames=tuple(p.name for p in parameters) if named else (),
        defaults=tuple(p.default for p in arguments if p.default is not None),
    )


def operator_row(known: Known, operator: Operator) -> pgdata.OperatorRow:
    """The pg_operator row of a user-defined operator."""
    kind = "b" if operator.left else "l"
    types = (operator.left, operator.right, known.row.prorettype)
    return pgdata.OperatorRow(operator.oid, operator.name, kind, False, False, *types, 0, 0, known.row.oid)


class RoutineIndex:
    """An index of routines by oid and by name.

    A user-defined operator or cast is stored in the descriptor of the function that it calls. If that function is built
    in, it gets a stored descriptor for this purpose alone, and does not count as one of the database's routines.
    """

    __slots__ = ("_by_id", "_by_name", "_called", "_in_schema", "casts")

    def __init__(self, routines: Iterable[Routine] = ()) -> None:
        self._by_id: SharedMap[int, Known] = SharedMap()
        self._by_name: SharedMap[str, list[Known]] = SharedMap()
        self._in_schema: Members = SharedMap()
        self._called: dict[int, Known] = {}
        """The routines that operators or casts call."""
        self.casts: Mapping[tuple[int, int], tuple[Known, Cast]] = {}
        """User-defined casts, by source and target type."""
        self._apply((routine.id, routine) for routine in routines)

    def changed(self, changes: Iterable[tuple[int, Routine | None]]) -> RoutineIndex:
        """Return a copy with the changes applied. A value of None removes the routine."""
        made = RoutineIndex()
        made._by_id, made._by_name, made._called = self._by_id.copy(), self._by_name.copy(), self._called.copy()
        made._in_schema = self._in_schema.copy()
        made._apply(changes)
        return made

    def _apply(self, changes: Iterable[tuple[int, Routine | None]]) -> None:
        names = self._by_name  # replace its lists instead of mutating them: other indexes share them
        for oid, routine in changes:
            before = self._by_id.discard(oid)
            self._called.pop(oid, None)
            if before is not None and oid >= FIRST_USER_OID:
                move_member(self._in_schema, oid, (before.routine.schema_id,), ())
                name = before.routine.name
                names[name] = [known for known in names[name] if known is not before]
                if not names[name]:
                    del names[name]
            if routine is not None:
                known = self._by_id[oid] = Known(routine, row_of(routine))
                if routine.operators or routine.casts:
                    self._called[oid] = known
                if oid >= FIRST_USER_OID:
                    move_member(self._in_schema, oid, (), (routine.schema_id,))
                    names[routine.name] = [*names.get(routine.name, ()), known]
        called = self._called.values()
        self.casts = {(cast.source, cast.target): (known, cast) for known in called for cast in known.routine.casts}

    def __iter__(self) -> Iterator[Known]:
        return (known for known in self._by_id.values() if known.routine.id >= FIRST_USER_OID)

    @property
    def by_id(self) -> SharedMap[int, Known]:
        """Every stored routine, by its oid."""
        return shared(self._by_id)

    def of_schema(self, schema_id: int) -> list[Routine]:
        """The routines of one schema, oldest first."""
        return [self._by_id[oid].routine for oid in members(self._in_schema, schema_id)]

    def called(self) -> list[Routine]:
        """The stored routines that operators or casts call."""
        return [known.routine for known in self._called.values()]

    def get(self, oid: int) -> Known | None:
        """Look up a user-defined routine by oid."""
        return self._by_id.get(oid) if oid >= FIRST_USER_OID else None

    def stored(self, oid: int) -> Routine | None:
        """Look up a stored descriptor by oid, including that of a built-in function."""
        known = self._by_id.get(oid)
        return None if known is None else known.routine

    def descriptors(self) -> Iterator[Routine]:
        """The descriptors of all stored routines."""
        return (known.routine for known in self._by_id.values())

    def operators(self, name: str = "") -> list[tuple[Known, Operator]]:
        """The operators of that name, or all, each with the function that it calls."""
        return [
            (known, operator)
            for known in self._called.values()
            for operator in known.routine.operators
            if name in ("", operator.name)
        ]

    def named(self, name: str) -> list[Known]:
        """The routines of that name, in any schema."""
        found: list[Known] = self._by_name.get(name, [])
        return found


# ---- the functions of built-in extensions --------------------------------------------------------
# These have no descriptors. The extension stores their access lists, and a synthetic `Routine` represents each.


def extension_function(extensions: Extensions, oid: int) -> Routine | None:
    """The function with this oid, if it belongs to one of the extensions."""
    extension, row = extensions.owner_of(oid), pgdata.proc_by_oid(oid)
    return None if extension is None or row is None else _stand_in(extension, row)


def functions_of(extension: Extension) -> Iterator[Routine]:
    """The functions and aggregates of a built-in extension. An extension from files has ordinary routines instead."""
    return (_stand_in(extension, row) for row in (() if extension.from_files else pgdata.procs(extension.name)))


def with_functions(extension: Extension, functions: Iterable[Routine]) -> Extension:
    """Update an extension with the access lists of these functions. Returns the same object if none has changed."""
    acls = extension.function_acls | {one.id: one.acl for one in functions if one.acl is not None}
    return extension if acls == extension.function_acls else replace(extension, function_acls=acls)


def _stand_in(extension: Extension, row: pgdata.ProcRow) -> Routine:
    acl = extension.function_acls.get(row.oid)
    return Routine(row.oid, row.proname, extension.schema_id, "c", "", kind=row.prokind, owner=extension.owner, acl=acl)
