"""Compiles a PL/pgSQL body to Python: one coroutine per statement list, generated when it is first reached.

Conditionals, loops and assignments become native Python statements. Other statements become calls into `statements`.
SQL expressions are not part of the generated code, because each is bound only when it is first reached. Its first
evaluation in a call goes through `value_of`, which validates its plan and adds its compiled function to `Frame.ready`.
Later evaluations call that function directly. A FOR loop with one assignment becomes:

    for values[i] in numbers:
        frame.line = 3; frame.word = "at assignment"; yield_point()
        if fragment in ready: values[total] = ready[fragment](values, given)
        else: await assign(frame, target, fragment)

A nested loop gets its own coroutine, so `break` and `continue` always refer to the coroutine's only loop. An EXIT or
RETURN that leaves the coroutine is returned as a `Signal`.
"""

from __future__ import annotations

from collections.abc import Awaitable
from dataclasses import replace
from typing import Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.generated.source import Generated, Source
from shardforge.sql.routines import statements, syntax
from shardforge.sql.routines.assignment import assign
from shardforge.sql.routines.fragments import truth_of
from shardforge.sql.routines.frame import Compiled, Frame
from shardforge.sql.routines.statements import Leave, Signal
from shardforge.sql.routines.wording import statement_name

LINES_MAX: Final = 150
DEPTH_MAX: Final = 12
PARTS_MAX: Final = 32
"""Limits per coroutine, on its lines, its nesting depth, and its consecutive statements or branches.

Statements beyond a limit go into separate coroutines.
"""


class Program:
    """The coroutines of one body."""

    def __init__(self) -> None:
        self._made: dict[int, tuple[Generated, syntax.Body]] = {}
        """Keyed by the id() of the statement list, which the entry keeps alive."""

    def run(self, frame: Frame, body: syntax.Body) -> Awaitable[Signal]:
        """Run statements in order, until one returns a signal."""
        entry = self._made.get(id(body))
        if entry is None:
            entry = self._made[id(body)] = _Writer(frame.body).coroutine(body), body
        if frame.ready:
            frame.check_ready()
        running: Awaitable[Signal] = entry[0](frame, frame.values, frame.ready, frame.given)
        return running


class _Writer:
    """Generates the source of one coroutine."""

    def __init__(self, routine: Compiled) -> None:
        self._routine = routine
        self._source = Source("async def run(frame, values, ready, given):")
        self._add, self._name = self._source.add, self._source.name_of
        self._yield = f"{self._name(yield_point)}()"
        self._loop: syntax.Loop | syntax.ForRange | None = None
        """The loop that encloses the line being generated."""

    def coroutine(self, body: syntax.Body) -> Generated:
        self._body(body)
        self._add("return None")
        return self._source.function()

    def _body(self, body: syntax.Body) -> None:
        size = len(body) // PARTS_MAX + 1
        if size > 1 and not self._is_full():  # split evenly, as a long chain of calls would overflow the stack
            size = max(size, PARTS_MAX - 1)
            for start in range(0, len(body), size):
                self._call_coroutine(body[start : start + size])
            return
        for index, statement in enumerate(body):
            if self._is_full():
                self._call_coroutine(body[index:])
                return
            self._statement(statement)

    def _is_full(self) -> bool:
        return len(self._source.lines) > LINES_MAX or self._source.depth > DEPTH_MAX

    def _call_coroutine(self, body: syntax.Body) -> None:
        self._add(f"signal = await frame.body.program.run(frame, {self._name(body)})")
        self._follow_signal()

    def _begin(self, statement: syntax.Statement) -> None:
        word = self._name(f"at {statement_name(statement)}")
        self._add(f"frame.line = {self._name(statement.line)}; frame.word = {word}; {self._yield}")

    def _statement(self, statement: syntax.Statement) -> None:
        match statement:
            case syntax.Assign():
                self._assign(statement)
            case syntax.If():
                self._if(statement)
            case syntax.Case():
                self._case(statement)
            case syntax.Loop() | syntax.ForRange() if self._loop is not None:
                self._call_coroutine([statement])
            case syntax.Loop():
                self._begin(statement)
                self._loop_block(statement, f"while {self._truth(statement.condition)}:")
            case syntax.ForRange():
                self._begin(statement)
                self._add(f"numbers = await {self._name(statements.numbers_of)}(frame, {self._name(statement)})")
                self._loop_block(statement, f"for values[{statement.slot:d}] in numbers:")
                self._add(f"values[{self._routine.found:d}] = bool(numbers)")
            case syntax.Exit():
                self._exit(statement)
            case _:
                self._call(statement)

    def _call(self, statement: syntax.Statement) -> None:
        do = statements.STATEMENTS[type(statement)]
        self._begin(statement)
        self._add(f"signal = await {self._name(do)}(frame, {self._name(statement)})", "if ready: frame.check_ready()")
        if isinstance(statement, syntax.Block | syntax.ForRows | syntax.Foreach | syntax.Return):
            self._follow_signal()

    def _assign(self, statement: syntax.Assign) -> None:
        self._begin(statement)
        target, fragment = statement.target, self._name(statement.value)
        variable = self._routine.variables[target.slot]
        general = f"await {self._name(assign)}(frame, {self._name(target)}, {fragment})"
        if target.fields or target.subscripts or variable.domain or variable.not_null:
            self._add(general, "if ready: frame.check_ready()")
        else:
            self._add(f"if {fragment} in ready: values[{target.slot:d}] = ready[{fragment}](values, given)")
            self._add(f"else: {general}")

    # ---- conditionals ----------------------------------------------------------------------------

    def _truth(self, condition: syntax.Fragment | None) -> str:
        if condition is None:
            return "True"
        name = self._name(condition)
        return f"(ready[{name}](values, given) if {name} in ready else await {self._name(truth_of)}(frame, {name}))"

    def _if(self, statement: syntax.If) -> None:
        self._begin(statement)
        rest = self._branches(statement.branches)
        with self._source.block("else:"):
            self._body([replace(statement, branches=rest)] if rest else statement.otherwise)

    def _case(self, statement: syntax.Case) -> None:
        self._begin(statement)
        if statement.value is not None:
            self._add(f"await {self._name(statements.begin_case)}(frame, {self._name(statement)})")
        rest = self._branches(statement.whens)
        with self._source.block("else:" if statement.whens else "if True:"):
            if rest:
                self._body([replace(statement, value=None, whens=rest)])
            elif statement.otherwise is None:
                self._add(f"raise {self._name(statements.case_not_found)}()")
            else:
                self._body(statement.otherwise)

    def _branches(
        self, branches: list[tuple[syntax.Fragment, syntax.Body]]
    ) -> list[tuple[syntax.Fragment, syntax.Body]]:
        """Generate the first `PARTS_MAX` branches, and return the rest."""
        for index, (condition, body) in enumerate(branches[:PARTS_MAX]):
            with self._source.block(f"{'elif' if index else 'if'} {self._truth(condition)}:"):
                self._body(body)
        return branches[PARTS_MAX:]

    # ---- loops -----------------------------------------------------------------------------------

    def _loop_block(self, loop: syntax.Loop | syntax.ForRange, head: str) -> None:
        self._loop = loop
        with self._source.block(head):
            if not loop.body:  # an empty body has no statement to supply a yield point
                self._add(self._yield)
            self._body(loop.body)
        self._loop = None

    def _exit(self, statement: syntax.Exit) -> None:
        self._begin(statement)
        with self._source.block(f"if {self._truth(statement.condition)}:"):
            if self._loop is not None and statement.label in ("", self._loop.label):
                self._add("continue" if statement.again else "break")
            else:
                self._return(self._name(Leave(statement.label, statement.again)))

    def _follow_signal(self) -> None:
        with self._source.block("if signal is not None:"):
            if self._loop is not None:
                label = self._name(self._loop.label)
                self._add(f"if {self._name(statements.goes_on)}(signal, {label}): continue")
                self._add(f"if {self._name(statements.after_loop)}(signal, {label}) is None: break")
            self._return("signal")

    def _return(self, signal: str) -> None:
        if isinstance(self._loop, syntax.ForRange):
            self._add(f"values[{self._routine.found:d}] = True")
        self._add(f"return {signal}")
