"""A body that can run, and one run of it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from shardforge.errors import DatabaseError
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.spilling.held_rows import HeldRows
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.routines.conversion import Given
from shardforge.sql.routines.host import Host
from shardforge.sql.routines.syntax import Block, Fragment, Return
from shardforge.sql.routines.variables import Fields, Variable

if TYPE_CHECKING:
    from shardforge.sql.catalog.descriptors import Routine
    from shardforge.sql.routines.fragments import Value


@dataclass(slots=True, eq=False)
class Compiled:
    """A body, for arguments of certain types. Its fragments are bound later, and have their own dependencies."""

    name: str
    """As errors show it: `f(integer)`, `inline_code_block`, or `"f"` for a body in SQL."""
    language: str
    variables: list[Variable]
    result: int
    """Type of the result; of each row when it returns a set."""
    returns_set: bool
    fields: Fields = ()
    """The fields of the rows that it returns; empty when it returns single values, or rows of any kind."""
    outputs: tuple[int, ...] = ()
    """Slots of OUT parameters."""
    block: Block | None = None
    program: Any = None
    """The `Program` that runs the statements of `block`."""
    statements: list[Fragment] = field(default_factory=list)
    """The statements of a body in SQL."""
    fragments: list[Fragment] = field(default_factory=list)
    """All SQL in a body in PL/pgSQL."""
    condition: Fragment | None = None
    """WHEN of a trigger."""
    routine: Routine | None = None
    found: int = -1
    """Slot of FOUND."""
    checked: tuple[Variable, ...] = ()
    """Stand for the result, or for each field of its rows, where the rules of domains are to be checked."""
    checked_fields: tuple[Variable, ...] = ()
    """In PL/pgSQL, stand for the fields of a record that does not come from the OUT parameters, if one has a domain."""
    changes_current: bool = False
    """Whether it says WHERE CURRENT OF, so that its cursors have to know the keys of their rows."""
    preferred: str = ""
    """The winner when a column and a variable share a name: "column", "variable", or "" for an error."""
    collation: str | None = None
    """The collation of its arguments: "" for the default one, and None if no argument is a text."""
    returns: list[Return] = field(default_factory=list)
    """Every RETURN of a body in PL/pgSQL."""
    shadowing: list[str] = field(default_factory=list)
    """The variables that are declared with a name that is in use around them."""
    expression: Value | None = None
    """The body of a function in SQL, if that is one expression."""
    only_computes: bool = False
    """Whether that expression reads nothing, changes nothing and calls no routine, so that it needs no statement."""
    fitting: Any = None
    """The columns of the last statement, once they have been found to make the result."""
    definition: Routine | None = None
    """The descriptor that it was compiled from, if it is kept."""
    dependencies: Any = None
    """What its declarations and its `expression` have read of the catalog."""


class Frame:
    """One run. `values` are those of the variables, by slot."""

    __slots__ = (
        "_names",
        "atomic",
        "body",
        "context",
        "count",
        "errors",
        "given",
        "host",
        "line",
        "on_demand",
        "parts",
        "query",
        "ready",
        "result_domains",
        "results",
        "types",
        "values",
        "word",
    )

    def __init__(self, body: Compiled, host: Host, context: EvalContext, arguments: tuple[Any, ...]) -> None:
        self.body = body
        self.host = host
        self.context = context
        self.types = [variable.type for variable in body.variables]
        self.values: list[Any] = [*arguments, *[None] * (len(body.variables) - len(arguments))]
        self.given = Given(context, self.values)
        self.ready: dict[Fragment, Function] = {}
        """The expressions that may be called without a check: they change nothing, and give the type that is wanted."""
        self._names: object = None
        self.results: HeldRows | None = None
        """The rows of a function in PL/pgSQL that returns a set."""
        self.result_domains: Sequence[int] = ()
        """The domain that the result has already, or each field of it. Their NULLs pass `Compiled.checked`."""
        self.errors: list[DatabaseError] = []
        """The errors whose handlers are running, innermost last."""
        self.query: Fragment | None = None
        """The SQL that runs as a statement of the session, if some does."""
        self.count = 0
        """ROW_COUNT."""
        self.atomic = True
        """Whether it may not end the transaction."""
        self.on_demand = False
        """Whether the caller takes the rows of a function in SQL one at a time, and may leave some."""
        self.parts = 0
        """Blocks with handlers that are open: they cannot outlive a COMMIT."""
        self.line, self.word = 0, ""
        """The place of the statement that runs, for errors: its line, and words such as "at RAISE"."""

    def check_ready(self) -> None:
        """Forget what is `ready` if the catalog or a setting has changed. It follows whatever may change them."""
        names = self.host.names()
        if names is not self._names:
            self._names = names
            self.ready.clear()
