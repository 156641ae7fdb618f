"""Infers from its body what a user-defined function can do, such as read tables, write, or send notices.

The result is a bit set of *effects* (`bind/effects.py`). The declared volatility is too coarse: functions are volatile
by default, yet many only compute a value. Such a function should not force its statement to run row by row. The body is
parsed but not bound, so a call is assumed to reach every function of that name in any schema.

Each body is reduced to a cached `_Outline`: the effects of its own statements, and the names that it calls.
`effects_of` combines the outlines of all routines that are reachable from the called one.

Invariant: the result is conservative. Anything that cannot be determined from the text has every effect.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, fields, is_dataclass
from functools import cache, lru_cache
from typing import Any, Final

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import effects
from shardforge.sql.bind.effects import (
    CHANGES,
    COUNTED,
    IRREVERSIBLE,
    NOTICE,
    READS,
    SEES_SETTINGS,
    SETTING,
    SNAPSHOT,
    UNKNOWN,
    Effects,
)
from shardforge.sql.bind.query.locking import LOCK_CLAUSES
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Routine
from shardforge.sql.catalog.expressions.contexts import expressions_of
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.catalog.expressions.uses import routines_named
from shardforge.sql.catalog.routines import STORED_ROUTINE, RoutineIndex
from shardforge.sql.parse import Node, parse, parse_type_name
from shardforge.sql.routines import syntax
from shardforge.sql.routines.parser import Parser
from shardforge.sql.routines.reader import Declared
from shardforge.sql.routines.variables import Names, Variable
from shardforge.sql.types import oids

OUTLINES_MAX: Final = 2000

_RELATION_EFFECTS: Final = UNKNOWN & ~(SETTING | IRREVERSIBLE)
"""The effects assumed for a relation, whose definition, policies or triggers can call any function."""
_CHANGES: Final = ("InsertStmt", "UpdateStmt", "DeleteStmt", "MergeStmt")
_DATA_STATEMENTS: Final = ("SelectStmt", *_CHANGES)
_STORED_NAME: Final = re.compile(rf"{STORED_ROUTINE.partition('.')[2]}(\d+)_")
_READERS: Final = ("connectby", "crosstab", "database_to_xml", "schema_to_xml", "table_to_xml")
"""Name prefixes of the stable built-in functions that read tables."""
_OPAQUE: Final = (syntax.Dynamic, syntax.Open, syntax.Fetch, syntax.Close, syntax.EndTransaction)


@dataclass(slots=True)
class _Outline:
    """What can be determined from the text of a body, without a catalog."""

    own: Effects = 0
    """The effects of its statements, without those of their calls."""
    called: set[str] = field(default_factory=set)
    selected: set[str] = field(default_factory=set)
    """The names that follow a dot. `t.f` can be a field, or the function call `f(t)`."""

    def add_statement(self, node: Node) -> None:
        if next(iter(node)) not in _DATA_STATEMENTS:
            self.own = UNKNOWN
            return
        for key, inner in _entries(node):
            if key == "relname":
                self.own |= _RELATION_EFFECTS
            elif key == "FuncCall":
                self.called.add(inner["funcname"][-1]["String"]["sval"])
            elif key == "typeName":
                self.add_type(inner)
            elif key in ("fields", "indirection"):
                self.selected.update(part["String"]["sval"] for part in inner[key == "fields" :] if "String" in part)

    def add_type(self, name: Node) -> int:
        """Record the use of a type. Returns its oid if it is built in, and otherwise 0.

        A type that is not built in might be a domain whose checks call any function, so it adds those effects.
        """
        oid = _built_in_types().get(name["names"][-1]["String"]["sval"], 0)
        if not oid:
            self.own |= _RELATION_EFFECTS
        return oid


class _Declarations:
    """Resolves the types of variable declarations for the parser without a catalog, and records their effects."""

    def __init__(self, outline: _Outline) -> None:
        self._outline = outline

    def __call__(self, written: str, names: Names) -> Declared:
        del names
        if "%" in written:  # resolving %TYPE needs the catalog
            self._outline.own |= _RELATION_EFFECTS
            return Declared(oids.RECORD, -1)
        return Declared(self._outline.add_type(parse_type_name(written)) or oids.RECORD, -1)

    def collation(self, name: list[str]) -> str:
        return name[-1]


def effects_of(routine: Routine, routines: RoutineIndex) -> Effects:
    """The effects of a call of the routine, including those of everything that it might call."""
    if routine.volatility == "i" and routine.aggregate is None:
        return 0
    found = 0
    pending, visited = [(routine, False)], {(routine.id, False)}
    while pending:
        yield_point()
        caller, is_fresh = pending.pop()
        is_fresh |= caller.volatility == "v"  # a volatile caller takes new snapshots, which its callees also use
        direct, callees = _direct(caller, routines)
        found |= direct | READS if is_fresh and direct & SNAPSHOT else direct
        for callee in callees:
            if (callee.id, is_fresh) not in visited:
                visited.add((callee.id, is_fresh))
                pending.append((callee, is_fresh))
    if routine.volatility == "v":
        return found & ~SNAPSHOT
    return found if found & (CHANGES | READS) else found & ~COUNTED


def require_query(node: Node, routine: Routine) -> None:
    """Enforce that a non-volatile function is read-only. Raises: 0A000 unless the statement only reads."""
    ((kind, inner),) = node.items()
    if kind != "SelectStmt" or "intoClause" in inner:
        raise _not_allowed(kind.removesuffix("Stmt").upper() if kind in _CHANGES else "this statement")
    may_lock = routine.language == "sql" and routine.returns_set  # PostgreSQL inlines these, skipping the check
    for key, value in _entries(inner):
        if key in _CHANGES:
            raise _not_allowed("SELECT")
        if key == "LockingClause" and not may_lock:
            raise _not_allowed(f"SELECT {LOCK_CLAUSES[value['strength']]}")


def _not_allowed(command: str) -> QueryError:
    message = f"{command} is not allowed in a non-volatile function"
    return QueryError(message, "0A000", hint="Declare the function as VOLATILE.")


def _direct(routine: Routine, routines: RoutineIndex) -> tuple[Effects, list[Routine]]:
    """A routine's own effects, and the user-defined routines that it might call."""
    found, callee_oids = 0, list(routine.uses.others) if routine.uses else []
    callees: list[Routine] = []
    if routine.aggregate is not None:
        callee_oids += (routine.aggregate.transition, routine.aggregate.final)
    else:
        outline = _outline(routine.language, routine.source, tuple(one.name for one in routine.parameters))
        if routine.volatility == "v":  # a non-volatile function is read-only, and uses its caller's snapshot
            found = COUNTED | outline.own
            if routine.result_domain or any(one.domain for one in routine.parameters):
                found |= _RELATION_EFFECTS
            # Any operator or cast in the body might be implemented by one of these functions.
            callees += [one for one in routines.called() if one.id >= FIRST_USER_OID]
        elif outline.own:
            found = SNAPSHOT
        texts = sorted(expressions_of(routine))
        callee_oids += [oid for text in texts for oid in routines_named(text)]
        defaults = [_outline("sql", f"SELECT {sql_of(text)}", ()) for text in texts]
        called = outline.called.union(*(one.called for one in defaults))
        for name in called:
            if (built_in := _built_in_effects(name)) is not None:
                found |= built_in
            elif stored := _STORED_NAME.match(name):
                callee_oids.append(int(stored[1]))
            elif routine.volatility == "v" and not routines.named(name):  # it may be a cast to a domain
                found |= _RELATION_EFFECTS
        callees += [known.routine for name in called | outline.selected for known in routines.named(name)]
    callees += [known.routine for oid in callee_oids if (known := routines.get(oid)) is not None]
    return found | SEES_SETTINGS, callees


@lru_cache(maxsize=OUTLINES_MAX)
def _outline(language: str, source: str, parameters: tuple[str, ...]) -> _Outline:
    outline = _Outline()
    try:
        if language == "sql":
            for statement in parse(source):
                outline.add_statement(statement.node)
        elif language == "plpgsql":
            _add_plpgsql(outline, source, parameters)
        else:
            outline.own = UNKNOWN
    except DatabaseError, RecursionError:  # parsing can fail without the catalog's types
        outline.own = UNKNOWN
    return outline


def _add_plpgsql(outline: _Outline, source: str, parameters: tuple[str, ...]) -> None:
    variables = [Variable(name, oids.RECORD) for name in (*parameters, "found")]
    names = Names()
    names.slots = {variable.name: slot for slot, variable in enumerate(variables)}
    names.slots |= {f"${slot + 1}": slot for slot in range(len(parameters))}
    parser = Parser(source, names, variables, _Declarations(outline))
    for part in _parts(parser.parse()):
        if isinstance(part, _OPAQUE):
            outline.own = UNKNOWN
        elif isinstance(part, syntax.Raise) and part.level not in ("", "exception"):
            outline.own |= NOTICE
    for fragment in parser.fragments:
        for statement in parse(fragment.text if fragment.is_statement else f"SELECT {fragment.text}"):
            outline.add_statement(statement.node)


def _parts(value: Any) -> Iterator[Any]:
    """The statements and clauses of a PL/pgSQL block, at any depth."""
    if isinstance(value, list | tuple):
        for item in value:
            yield from _parts(item)
    elif is_dataclass(value) and not isinstance(value, syntax.Fragment):
        yield value
        yield from _parts([getattr(value, one.name) for one in fields(value)])


def _entries(node: Any) -> Iterator[tuple[str, Any]]:
    """The keys and values of a parse tree, at any depth."""
    pending = [node]
    while pending:
        yield_point()
        value = pending.pop()
        if isinstance(value, dict):
            yield from value.items()
            pending += value.values()
        elif isinstance(value, list):
            pending += value


@cache
def _built_in_types() -> dict[str, int]:
    return {row.typname: row.oid for row in pgdata.types()}


@lru_cache(maxsize=OUTLINES_MAX)
def _built_in_effects(name: str) -> Effects | None:
    """The combined effects of the built-in functions of this name, or None if there are none."""
    rows = pgdata.procs_named(name, pgdata.CORE | {pgdata.NEWER, *pgdata.extensions()})
    found = SNAPSHOT if name.startswith(_READERS) else 0
    for row in rows:
        found |= effects.of_built_in(row.proname, row.provolatile)
    return found if rows else None
