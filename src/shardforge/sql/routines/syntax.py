"""PL/pgSQL as a tree: what the parser makes of a body, with every variable known by its slot.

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
    """SQL inside a body: an expression or a statement, over the names in force where it stands."""

    text: str
    names: Names
    line: int
    is_statement: bool = False
    is_do: bool = False
    """Whether it is a DO, whose block may end the transaction if the body around it may."""
    assignment: str = ""
    """The whole assignment whose value it is, for the context of errors."""
    keyed: bool = False
    """Whether the keys of its rows are asked for too: see `bind.dml.current_of`."""
    definition: Definition = BY_PATH
    """What its names mean, if it was bound when it was stored."""
    tree: dict[str, Any] | None = None
    """The expression that is bound in the place of the text, for a trigger's WHEN."""
    plan: Any = None
    """How it is run, once that is known (`fragments`)."""


@dataclass(slots=True, eq=False)
class Target:
    """The target of an assignment: a variable, perhaps a field of it, perhaps elements of that array."""

    slot: int
    fields: tuple[str, ...] = ()
    subscripts: tuple[tuple[Fragment | None, Fragment | None], ...] = ()
    """(lower, upper) of each; the lower bound only in a slice."""
    is_slice: bool = False
    plan: Any = None


@dataclass(slots=True, eq=False)
class Statement:
    """Any statement."""

    line: int


type Body = list[Statement]


@dataclass(slots=True, eq=False)
class Dynamic:
    """The text of a statement and what USING gives to it."""

    text: Fragment
    using: tuple[Fragment, ...] = ()


@dataclass(slots=True, eq=False)
class Into:
    """Where a row goes."""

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
    """The slot of the variable that holds `value`, which the tests name."""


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
    """FOREACH over an array."""

    label: str
    into: Into
    depth: int
    array: Fragment
    body: Body


@dataclass(slots=True, eq=False)
class Exit(Statement):
    """EXIT and CONTINUE."""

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
    """RAISE; `name` is that of `condition`, as it was written."""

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
    """A statement of SQL, PERFORM or EXECUTE."""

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
    """WHEN conditions THEN body: the SQLSTATEs, or classes of them (two characters); none: OTHERS."""

    states: frozenset[str]
    others: bool
    body: Body


@dataclass(slots=True, eq=False)
class Block(Statement):
    """DECLARE ... BEGIN ... EXCEPTION ... END."""

    label: str
    declared: list[int]
    """Slots, in order."""
    body: Body
    handlers: list[Handler] = field(default_factory=list)
    state_slot: int = -1
    """The slot of SQLSTATE, with SQLERRM right after it."""
