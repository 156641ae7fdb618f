"""Defines a compiled routine body (`Compiled`) and the state of one call of it (`Frame`).

The sessions of a node share a `Compiled`, so everything that changes during a call is in its `Frame`. A slot is a
variable's index in `Frame.values`, and a fragment is an SQL expression or statement embedded in the body.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from shardforge.errors import DatabaseError
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.spilling.held_rows import HeldRows
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.routines.conversion import ParameterContext
from shardforge.sql.routines.host import Host
from shardforge.sql.routines.syntax import Block, Fragment, Return
from shardforge.sql.routines.variables import Fields, Variable

if TYPE_CHECKING:
    from shardforge.sql.catalog.descriptors import Routine
    from shardforge.sql.routines.fragments import Value


@dataclass(slots=True, eq=False)
class Compiled:
    """A body compiled for specific argument types. Its fragments are bound later, with their own dependencies."""

    name: str
    """The name in error contexts: `f(integer)`, `inline_code_block`, or `"f"` for an SQL body."""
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
    """The statements of an SQL body."""
    fragments: list[Fragment] = field(default_factory=list)
    """All SQL fragments of a PL/pgSQL body."""
    condition: Fragment | None = None
    """The WHEN condition, if this is the body of a trigger."""
    has_system_columns: bool = False
    """Whether a trigger's body has variables for system columns of OLD or NEW."""
    routine: Routine | None = None
    found: int = -1
    """Slot of FOUND."""
    checked: tuple[Variable, ...] = ()
    """Pseudo-variables for the result, or for each of its fields, if it has domains to check."""
    checked_fields: tuple[Variable, ...] = ()
    """Pseudo-variables for checking the fields of a `record` that a PL/pgSQL body returns, if any field has a domain.

    They are not used for a record that is built from OUT parameters.
    """
    changes_current: bool = False
    """Whether it contains WHERE CURRENT OF, so that its cursors must track the keys of their rows."""
    preferred: str = ""
    """The winner when a column and a variable share a name: "column", "variable", or "" for an error."""
    prints_parameters: bool | None = None
    """Whether the errors of INTO list the statement's parameters. None means that the setting decides."""
    collation: str | None = None
    """The collation of its arguments: "" for the default, and None if no argument is a string."""
    returns: list[Return] = field(default_factory=list)
    """Every RETURN of a PL/pgSQL body."""
    shadowing: list[str] = field(default_factory=list)
    """The variables that shadow a name of an enclosing scope."""
    expression: Value | None = None
    """The body of an SQL function, if it is a single expression."""
    only_computes: bool = False
    """Whether `expression` reads nothing, changes nothing and calls no routine, so it can run without a statement."""
    fitting: Any = None
    """The output columns of an SQL body's last statement, cached once they are known to match the result type."""
    definition: Routine | None = None
    """The routine's catalog descriptor at compile time. The cache compares it to detect a changed definition."""
    dependencies: Any = None
    """The catalog objects that its declarations and its `expression` depend on."""


class Frame:
    """The state of one call. `values` holds the variables' values, by slot."""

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
        self.given = ParameterContext(context, self.values)
        self.ready: dict[Fragment, Function] = {}
        """The compiled expressions that the body's generated Python code can call without revalidating their plans.

        Each has no side effects and returns its target type. `check_ready` clears them when plans may have become
        invalid.
        """
        self._names: object = None
        self.results: HeldRows | None = None
        """The accumulated rows of a set-returning PL/pgSQL function."""
        self.result_domains: Sequence[int] = ()
        """The domain that the result, or each of its fields, already has.

        A NULL with the right domain is not checked.
        """
        self.errors: list[DatabaseError] = []
        """The errors whose handlers are running, innermost last."""
        self.query: Fragment | None = None
        """The fragment that is currently running as a statement of the session, if any."""
        self.count = 0
        """ROW_COUNT."""
        self.atomic = True
        """Whether the body is forbidden to end the transaction."""
        self.on_demand = False
        """Whether the caller consumes an SQL function's rows one at a time, and might stop early."""
        self.parts = 0
        """The number of open blocks with exception handlers. They cannot span a COMMIT."""
        self.line, self.word = 0, ""
        """The running statement's position, for errors: its line, and a description such as "at RAISE"."""

    def check_ready(self) -> None:
        """Clear `ready` if the catalog or a setting has changed. Call after anything that might change them."""
        names = self.host.names()
        if names is not self._names:
            self._names = names
            self.ready.clear()
