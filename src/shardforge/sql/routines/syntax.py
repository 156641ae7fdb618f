"""Defines the syntax tree of PL/pgSQL, which `parser` builds and `program` compiles.

Variables are already resolved to slots, which are indexes into the values of a call's frame. A bound cursor is one that
was declared with its query.

Source: PostgreSQL 15, src/pl/plpgsql/src/plpgsql.h.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from shardforge.sql.bind.definitions import BY_PATH, Definition

if TYPE_CHECKING:
    from shardforge.sql.routines.variables import Names


@dataclass(slots=True, eq=False)
class Fragment:
    """An SQL expression or statement embedded in a body, with the names that are in scope there."""

    text: str
    names: Names
    line: int
    is_statement: bool = False
    is_do: bool = False
    """Whether it is a DO, whose block can end the transaction if the enclosing body can."""
    assignment: str = ""
    """If it is the right side of an assignment, the text of the whole assignment, for error contexts."""
    keyed: bool = False
    """Whether it is a cursor's query whose rows also carry their keys, for WHERE CURRENT OF (`bind.dml.current_of`)."""
    definition: Definition = BY_PATH
    """The objects that its names resolved to, if they were recorded when the routine was created."""
    tree: dict[str, Any] | None = None
    """The parse tree to bind instead of `text`, for a trigger's WHEN."""
    plan: Any = None
    """Its cached plan, once it has been bound (`fragments`)."""


@dataclass(slots=True, eq=False)
class Target:
    """The target of an assignment: a variable, with optional field names and array subscripts."""

    slot: int
    fields: tuple[str, ...] = ()
    subscripts: tuple[tuple[Fragment | None, Fragment | None], ...] = ()
    """(lower, upper) of each subscript. Only a slice has a lower bound."""
    is_slice: bool = False
    plan: Any = None


@dataclass(slots=True, eq=False)
class Statement:
    """Any statement."""

    line: int


type Body = list[Statement]


@dataclass(slots=True, eq=False)
class Dynamic:
    """A dynamic statement (EXECUTE): the expression for its text, and its USING values."""

    text: Fragment
    using: tuple[Fragment, ...] = ()


@dataclass(slots=True, eq=False)
class Into:
    """The targets that receive a row."""

    targets: tuple[Target, ...]
    strict: bool = False


@dataclass(slots=True, eq=False)
class Assign(Statement):
    """target := value"""

    target: Target
    value: Fragment


@dataclass(slots=True, eq=False)
class If(Statement):
    """IF, ELSIF, ELSE."""

    branches: list[tuple[Fragment, Body]]
    otherwise: Body


@dataclass(slots=True, eq=False)
class Case(Statement):
    """CASE as a statement; without ELSE `otherwise` is None."""

    value: Fragment | None
    whens: list[tuple[Fragment, Body]]
    otherwise: Body | None
    slot: int = -1
    """The slot of the variable that holds `value`, which the WHEN tests reference."""


@dataclass(slots=True, eq=False)
class Loop(Statement):
    """LOOP, and WHILE with its condition."""

    label: str
    condition: Fragment | None
    body: Body


@dataclass(slots=True, eq=False)
class ForRange(Statement):
    """FOR over integers."""

    label: str
    slot: int
    lower: Fragment
    upper: Fragment
    step: Fragment | None
    reverse: bool
    body: Body


@dataclass(slots=True, eq=False)
class ForRows(Statement):
    """FOR over the rows of a query, of an EXECUTE, or of a cursor with its arguments."""

    label: str
    into: Into
    source: Fragment | Dynamic | CursorCall
    body: Body


@dataclass(slots=True, eq=False)
class Foreach(Statement):
    """FOREACH over an array. `depth` is the number after SLICE, or 0."""

    label: str
    into: Into
    depth: int
    array: Fragment
    body: Body


@dataclass(slots=True, eq=False)
class Exit(Statement):
    """EXIT, or CONTINUE if `again` is set."""

    again: bool
    label: str
    condition: Fragment | None


@dataclass(slots=True, eq=False)
class Return(Statement):
    """RETURN."""

    value: Fragment | None


@dataclass(slots=True, eq=False)
class ReturnNext(Statement):
    """RETURN NEXT."""

    value: Fragment | None


@dataclass(slots=True, eq=False)
class ReturnQuery(Statement):
    """RETURN QUERY."""

    source: Fragment | Dynamic


@dataclass(slots=True, eq=False)
class Raise(Statement):
    """RAISE. `condition` is a SQLSTATE, and `name` is the condition as it was written."""

    level: str
    condition: str
    name: str
    message: str | None
    arguments: list[Fragment]
    options: list[tuple[str, Fragment]]


@dataclass(slots=True, eq=False)
class Assert(Statement):
    """ASSERT."""

    condition: Fragment
    message: Fragment | None


@dataclass(slots=True, eq=False)
class Run(Statement):
    """An SQL statement, PERFORM or EXECUTE."""

    source: Fragment | Dynamic
    into: Into | None
    perform: bool = False
    call: bool = False


@dataclass(slots=True, eq=False)
class Diagnostics(Statement):
    """GET [STACKED] DIAGNOSTICS."""

    stacked: bool
    items: list[tuple[Target, str]]


@dataclass(slots=True, eq=False)
class CursorCall:
    """A bound cursor with the values of its arguments."""

    slot: int
    arguments: list[Fragment]


@dataclass(slots=True, eq=False)
class Open(Statement):
    """OPEN."""

    slot: int
    source: Fragment | Dynamic | CursorCall
    scroll: bool


@dataclass(slots=True, eq=False)
class Fetch(Statement):
    """FETCH and MOVE (`into` is None)."""

    slot: int
    direction: str
    count: Fragment | None
    into: Into | None


@dataclass(slots=True, eq=False)
class Close(Statement):
    """CLOSE."""

    slot: int


@dataclass(slots=True, eq=False)
class EndTransaction(Statement):
    """COMMIT and ROLLBACK."""

    commit: bool
    chain: bool


@dataclass(slots=True, eq=False)
class Handler:
    """WHEN conditions THEN body. `states` holds SQLSTATEs, where one ending in 000 matches its whole class."""

    states: frozenset[str]
    others: bool
    body: Body


@dataclass(slots=True, eq=False)
class Block(Statement):
    """DECLARE ... BEGIN ... EXCEPTION ... END."""

    label: str
    declared: list[int]
    """The slots of its variables, in declaration order."""
    body: Body
    handlers: list[Handler] = field(default_factory=list)
    state_slot: int = -1
    """The slot of SQLSTATE, with SQLERRM right after it."""
