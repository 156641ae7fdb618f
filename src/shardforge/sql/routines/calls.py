"""Runs routines in a session: function calls from expressions, triggers, CALL and DO.

Each statement of a volatile function sees what is committed when it starts, and the calling statement then continues
with its original snapshot. A stable or immutable function uses the calling statement's snapshot.

A call looks up the routine, gets its compiled body from the node's cache (`Bodies`), and creates a `Frame` for its
variables. It then runs the body in its language, with the routine's snapshot, role and settings. An SQL function that
is one expression and reads and changes nothing, called a pure computation, is evaluated directly instead.

Source: PostgreSQL 15, src/backend/commands/functioncmds.c (ExecuteCallStmt, ExecuteDoStmt).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from shardforge.errors import DatabaseError, QueryError, too_deep
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import wait_here, yield_point
from shardforge.sql.bind import BindEnvironment
from shardforge.sql.bind.environment import Variables
from shardforge.sql.bind.expressions import polymorphic
from shardforge.sql.bind.procedures import ProcedureCall, bind_procedure
from shardforge.sql.bind.tree import ColumnId, OutputColumn
from shardforge.sql.catalog.descriptors import Routine, Trigger
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.routines import INPUT_MODES, OUTPUT_MODES, RoutineIndex, outputs
from shardforge.sql.catalog.trigger_functions import function_for, function_name
from shardforge.sql.catalog.typenames import has_stored_types, name_types
from shardforge.sql.execute.dml.triggers import Event
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.spilling.held_rows import HeldRows, batches_of, let_go, mapped
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.routines import CallSite
from shardforge.sql.parse import checked, parse
from shardforge.sql.parse.backslashes import with_escapes
from shardforge.sql.routines.aggregates import Caller, Computing, fold
from shardforge.sql.routines.assignment import in_domain, put, with_checked_fields
from shardforge.sql.routines.compilation import Types, compiled_for, read
from shardforge.sql.routines.conversion import ParameterContext, converted
from shardforge.sql.routines.fragments import Value, check_volatility, meaning_of, truth_of
from shardforge.sql.routines.frame import Compiled, Frame
from shardforge.sql.routines.host import Host
from shardforge.sql.routines.provided import OPEN_QUERY, PROVIDED
from shardforge.sql.routines.python import PYTHON, Interpreter, as_result
from shardforge.sql.routines.raising import where
from shardforge.sql.routines.row_checks import FieldDomains
from shardforge.sql.routines.sql_bodies import Arguments, Suspended, compile_as_expression, run_sql
from shardforge.sql.routines.statements import Returned, block, output_row, returned_row
from shardforge.sql.routines.syntax import Fragment, Target
from shardforge.sql.routines.system_columns import named_columns
from shardforge.sql.routines.triggers import begin, event_trigger_body, result_of, trigger_body
from shardforge.sql.routines.validation import check_returns
from shardforge.sql.routines.variables import Names
from shardforge.sql.types import oids
from shardforge.sql.types.values import Record
from shardforge.txn.read_views import BodyView

DEPTH_MAX: Final = 1000
"""Maximum nesting depth of calls."""
CONTEXT_MAX: Final = 10_000
"""Length in characters after which a reported call stack is truncated."""
BODIES_MAX: Final = 500
Resume = Callable[[], Awaitable[Any]]
MakeCursor = Callable[[str, Any, bool, Any], Any]


class Bodies:
    """A node's LRU cache of compiled bodies.

    The key includes the call's argument types (or the trigger and its table), and the session's name resolution scope.
    """

    def __init__(self) -> None:
        self._bodies: OrderedDict[tuple[Any, ...], Compiled] = OrderedDict()

    def get(self, key: tuple[Any, ...]) -> Compiled | None:
        """Return a cached body, and mark it as the most recently used."""
        found = self._bodies.get(key)
        if found is not None:
            self._bodies.move_to_end(key)
        return found

    def put(self, key: tuple[Any, ...], body: Compiled) -> None:
        """Cache a body, evicting the least recently used one if the cache is full."""
        self._bodies[key] = body
        if len(self._bodies) > BODIES_MAX:
            self._bodies.popitem(last=False)


@dataclass(frozen=True, slots=True)
class Procedure:
    """A bound CALL. `columns` is None for a procedure without OUT parameters."""

    routine: Routine
    bound: ProcedureCall
    columns: tuple[OutputColumn, ...] | None
    needs: tuple[Need, ...]


class Routines:
    """The entry point through which a session runs routines."""

    def __init__(self, host: Host, bodies: Bodies, make_cursor: MakeCursor) -> None:
        self._host = host
        self._bodies = bodies
        self.make_cursor = make_cursor
        self.loops: list[Any] = []
        """The cursors of the running FOR loops."""
        self.python = Interpreter(enabled=host.runs_python)
        self._languages = {"sql": run_sql, "plpgsql": self._run_plpgsql, PYTHON: self._run_python}
        self._frames: list[Frame] = []
        """The frames of the running bodies, outermost first."""
        self.field_domains = FieldDomains(host)
        self.bound: RoutineIndex | None = None
        """The routine definitions that the running statement was bound to.

        Its calls use these despite concurrent DDL.
        """
        self.trigger_depth = 0
        """The current nesting depth of triggers."""
        self._portals = 0

    @property
    def running(self) -> bool:
        """Whether a routine body is running."""
        return bool(self._frames)

    @property
    def outermost_call(self) -> object | None:
        """An object that stays the same until the outermost running body returns. None if no body runs."""
        return self._frames[0] if self._frames else None

    def definers(self) -> tuple[Routine, ...]:
        """The SECURITY DEFINER routines that are running, the outermost first."""
        running = [frame.body.routine for frame in self._frames]
        return tuple([routine for routine in running if routine is not None and routine.security_definer])

    def call_stack(self) -> str:
        """The current position in each running body, innermost first, as PG_CONTEXT shows it."""
        locations, length = [], 0
        for frame in reversed(self._frames):
            locations.append(where(frame))
            length += len(locations[-1])
            if length > CONTEXT_MAX:
                break
        return "\n".join(locations)

    def locate(self, error: DatabaseError) -> None:
        """Add the call stack to an error. Only the first call has an effect, so a re-raised error keeps its origin."""
        if error.has_call_stack:
            return
        error.has_call_stack = True
        error.position = 0  # the position is not in the client's query text
        error.context = f"{error.context}\n{self.call_stack()}".strip()
        if has_stored_types(error):
            name_types(error, self._host.catalog, self._host.search_path)

    def reset_portal_numbers(self) -> None:
        """Restart the numbering of unnamed cursors at 1."""
        self._portals = 0

    def portal_name(self) -> str:
        """Generate a name for an unnamed cursor."""
        self._portals += 1
        return f"<unnamed portal {self._portals}>"

    # ---- bodies ----------------------------------------------------------------------------------

    def environment(self) -> BindEnvironment:
        """The environment in which a body's types and names are looked up."""
        host = self._host
        return BindEnvironment(catalog=host.catalog, search_path=host.search_path, settings=host.settings)

    def _kept(self, routine: Routine, use: object, make: Callable[[BindEnvironment], Compiled]) -> Compiled:
        """Return the cached body for `use`. Recompile it if the routine, or an object that it declares, has changed."""
        host = self._host
        key = (use, host.scope(), host.settings.get("plpgsql.variable_conflict"), host.settings.backslashes_escape)
        found = self._bodies.get(key)
        if found is not None and found.definition == routine and host.holds(found.dependencies):
            return found
        body, dependencies = host.recorded(make)
        body.definition, body.dependencies = routine, dependencies
        self._bodies.put(key, body)
        return body

    def _body(self, routine: Routine, use: CallSite) -> Compiled:
        return self._kept(routine, use, lambda environment: _compiled_for(routine, use, environment))

    def _routine(self, oid: int) -> Routine:
        known = None if self.bound is None else self.bound.get(oid)
        if known is None:
            known = self._host.catalog.routines.get(oid)
        found = PROVIDED.get(oid) if known is None else known.routine
        if found is None:
            raise QueryError(f"cache lookup failed for function {oid}", "XX000")
        return found

    # ---- functions -------------------------------------------------------------------------------

    def call(self, use: CallSite, values: Sequence[Any]) -> Any:
        """The value of a function, for an expression."""
        self._host.context()  # refresh the context
        function = self._direct_evaluator(use)
        return wait_here(self._called(use, values)) if function is None else function(values)

    def _direct_evaluator(self, use: CallSite) -> Computing | None:
        """A function that evaluates the call directly, if it is a pure computation in SQL; otherwise None.

        It is always None while auditing is on, because only the general path logs calls.
        """
        routine = self._routine(use.oid)
        if routine.language != "sql" or self._host.settings.audit is not None or _changes_environment(routine):
            return None
        body = self._body(routine, use)
        if body.expression is None or not body.only_computes:
            return None
        return partial(self._evaluate_directly, body, body.expression, self._host.context().eval)

    def _evaluate_directly(self, body: Compiled, plan: Value, evaluation: EvalContext, values: Sequence[Any]) -> Any:
        """Evaluate a body that is a pure computation, without starting a statement.

        A frame is created only after an error, to supply the error's context.
        """
        try:
            if plan.needs and self._host.access is not None:  # a qualified name can require USAGE on its schema
                self._host.access.check(plan.needs)
            return plan.function((), ParameterContext(evaluation, values))
        except RecursionError:
            raise too_deep() from None
        except DatabaseError as error:
            frame = Frame(body, self._host, evaluation, tuple(values))
            frame.line = 1
            self._frames.append(frame)
            try:
                self.locate(error)
            finally:
                self._frames.pop()
            raise

    def call_lazily(self, use: CallSite, argument: Callable[[int], Any]) -> Any:
        """Like `call`, for a non-strict function. A single-expression body evaluates only the arguments it needs."""
        routine, arguments = self._routine(use.oid), Arguments(argument, len(use.arg_types))
        plan = self._body(routine, use).expression if routine.language == "sql" else None
        if plan is None:
            return self.call(use, [argument(position) for position in range(len(arguments))])
        if plan.needs and self._host.access is not None:
            self._host.access.check(plan.needs)
        try:
            return plan.function((), ParameterContext(self._host.context().eval, arguments))
        except RecursionError:
            raise too_deep() from None

    def query(self, text: str) -> tuple[Sequence[OutputColumn], Iterable[Sequence[Any]]]:
        """Run a query for a built-in function, and return its columns and rows.

        Raises: 0A000 unless it is read-only.
        """
        name = self.call(CallSite(OPEN_QUERY, (oids.TEXT,), oids.TEXT), (text,))
        cursor = self._host.cursors.pop(name)
        try:
            return cursor.columns, _copy_rows(wait_here(cursor.forward(None)))
        finally:
            wait_here(cursor.close())

    def fetch(self, cursor: str, count: int) -> tuple[Sequence[OutputColumn], Iterable[Sequence[Any]]]:
        """The columns of a cursor, and its next rows. Raises: 34000."""
        found = self._host.cursors.get(cursor)
        if found is None:
            raise QueryError(f'cursor "{cursor}" does not exist', "34000")
        return found.columns, _copy_rows(wait_here(found.forward(count))) if count > 0 else ()

    def in_field_domains(self, row: Record, type_oid: int) -> None:
        """Check the fields of a row that a function built against their domains. Raises: 23502, 23514."""
        self.field_domains.check(row, type_oid)

    def call_on_demand(self, use: CallSite, values: Sequence[Any]) -> Iterator[Any]:
        """Iterate over a set-returning function's values, for a select list. The iterator must be closed.

        As in PostgreSQL, the last query of an SQL function runs only as far as its rows are consumed.
        """
        self._host.context()
        routine = self._routine(use.oid)
        found = wait_here(self._called(use, values, on_demand=routine.language == "sql"))
        if not isinstance(found, Suspended):
            yield from found or ()
            return
        with closing(found):
            resume = partial(self._result, found.frame, found.more)
            while (more := wait_here(self._in_body(routine, resume))) is not None:
                yield from more

    async def _called(self, use: CallSite, values: Sequence[Any], *, on_demand: bool = False) -> Any:
        routine = self._routine(use.oid)
        if routine.aggregate is not None:
            rows, types = values
            caller = Caller(self._host.context().eval, self._host.catalog, self._direct_evaluator)
            return fold(caller, routine, use._replace(arg_types=types), rows)
        if routine.result_type in (oids.TRIGGER, oids.EVENT_TRIGGER):
            raise QueryError("trigger functions can only be called as triggers", "0A000")
        return await self._in_body(routine, partial(self._call, routine, use, values, on_demand))

    async def _in_body(self, routine: Routine, call: Callable[[], Awaitable[Any]]) -> Any:
        """Run a call with the snapshot, role and settings of the routine's body."""
        view = BodyView(self._host.transaction(), stable=routine.volatility != "v")
        view.enter()
        try:
            return await (self._with_role_and_settings(routine, call) if _changes_environment(routine) else call())
        finally:
            view.leave()

    async def _with_role_and_settings(self, routine: Routine, call: Callable[[], Awaitable[Any]]) -> Any:
        """Run a call with the routine's SET clauses applied, and as its owner if it is SECURITY DEFINER."""
        settings = self._host.settings
        owner = self._host.catalog.role_by_id(routine.owner) if routine.security_definer else None
        try:
            with settings.acting_as(owner), settings.for_call(routine.settings):
                return await call()
        finally:
            self._host.context()  # restore the caller's name resolution

    async def _call(self, routine: Routine, use: CallSite, values: Sequence[Any], on_demand: bool) -> Any:
        frame = Frame(self._body(routine, use), self._host, self._host.context().eval, tuple(values))
        frame.on_demand = on_demand
        return await self._result(frame)

    async def _result(self, frame: Frame, resume: Resume | None = None) -> Any:
        body, value = frame.body, await self.run(frame, resume)
        if not body.checked or isinstance(value, Suspended) or (resume is not None and value is None):
            return value
        return mapped(partial(_in_domains, frame), value) if body.returns_set else _in_domains(frame, value)

    async def run(self, frame: Frame, resume: Resume | None = None) -> Any:
        """Run a body, or `resume` a suspended one. Returns its value, or its rows if it returns a set."""
        self._frames.append(frame)
        bound, self.bound = self.bound, None
        try:
            if len(self._frames) > DEPTH_MAX:
                raise too_deep()
            if resume is not None:
                return await resume()
            if self._host.settings.audit is not None and frame.body.routine is not None:
                await self._host.auditor.log_call(frame.body.routine)
            return await self._languages[frame.body.language](frame)
        except RecursionError:
            raise too_deep() from None
        except DatabaseError as error:
            self.locate(error)
            raise
        finally:
            self._frames.pop()
            self.bound = bound

    async def _run_python(self, frame: Frame) -> Any:
        if frame.body.routine is not None and frame.body.routine.volatility == "v":
            self._host.note_irreversible()  # it can have effects outside the database
        body, found = frame.body, await self.python.call(frame)
        if body.returns_set:
            return [as_result(frame, item) for item in found or ()]
        return "" if body.result == oids.VOID else as_result(frame, found)

    async def _run_plpgsql(self, frame: Frame) -> Any:
        body = frame.body
        assert body.block is not None, "a body in PL/pgSQL is a block"
        frame.values[body.found] = False
        # Set elements and OUT parameters are checked when assigned, so their NULLs need no second domain check.
        if body.checked and (body.returns_set or body.outputs):
            frame.result_domains = (body.checked[0].domain,)
        if body.returns_set:
            results = frame.results = HeldRows(self._host.account)
            try:
                await block(frame, body.block)
            except BaseException:
                results.close()
                raise
            return results.completed()
        signal = await block(frame, body.block)
        if body.result == oids.VOID:
            return ""
        if body.outputs:
            return output_row(frame)
        if not isinstance(signal, Returned):
            frame.line = 0
            raise QueryError("control reached end of function without RETURN", "2F005")
        return _as_result(frame, signal.value, signal.type)

    # ---- triggers --------------------------------------------------------------------------------

    async def applies(self, trigger: Trigger, event: Event) -> bool:
        """Whether a trigger's WHEN condition is true."""
        if trigger.condition is None:
            return True
        frame = self._trigger_frame(trigger, event)
        assert frame.body.condition is not None, "it is compiled with the function"
        return await truth_of(frame, frame.body.condition)

    async def fire(self, trigger: Trigger, event: Event) -> Any:
        """Run a trigger's function. Returns the row with which the operation proceeds, or None."""
        view = BodyView(self._host.transaction(), stable=False)
        view.enter()
        self.trigger_depth += 1
        try:
            frame = self._trigger_frame(trigger, event)
            routine, run = frame.body.routine, partial(self.run, frame)
            assert routine is not None, "a trigger calls a function"
            value = await (self._with_role_and_settings(routine, run) if _changes_environment(routine) else run())
            row = result_of(frame, trigger, event, value)
            if (
                row is not None
                and event.new is not None
                and (frame.body.language == PYTHON or row.names is not event.new.names)
            ):
                self.field_domains.check_new_nulls(row, event.new, event.table.type_oid)
            return row
        finally:
            self.trigger_depth -= 1
            view.leave()

    def reads_old_xmin(self, trigger: Trigger) -> bool:
        """Whether a trigger's function or WHEN condition may read OLD.xmin."""
        source = "" if function_name(trigger) else self._routine(trigger.routine).source
        return ("old", "xmin") in named_columns(source, trigger.condition)

    def _trigger_frame(self, trigger: Trigger, event: Event) -> Frame:
        built_in, table = function_for(trigger, event.table.name), event.table
        routine = built_in or self._routine(trigger.routine)
        names = (trigger.condition, trigger.parent, trigger.old_table, trigger.new_table, built_in and built_in.source)
        use = (routine.id, table.id, table.type_oid, names)
        body = self._kept(routine, use, lambda environment: trigger_body(routine, environment, trigger, table))
        frame = Frame(body, self._host, self._host.context().eval, ())
        begin(frame, trigger, event)
        return frame

    async def fire_event(self, routine: Routine, event: str, tag: str) -> None:
        """Run an event trigger's function."""
        await self._in_body(routine, partial(self._run_event, routine, event, tag))

    async def _run_event(self, routine: Routine, event: str, tag: str) -> None:
        body = self._kept(routine, routine.id, partial(event_trigger_body, routine))
        await self.run(Frame(body, self._host, self._host.context().eval, (event, tag)))

    @contextmanager
    def in_key_action(self, owner: int) -> Iterator[None]:
        """Run the block as a foreign key's action: at a deeper trigger level, and as the changed table's `owner`."""
        self.trigger_depth += 1
        try:
            with self._host.settings.acting_as(self._host.catalog.role_by_id(owner)):
                yield
        finally:
            self.trigger_depth -= 1
            self._host.context()  # restore the caller's name resolution

    # ---- procedures ------------------------------------------------------------------------------

    def procedure(
        self, node: dict[str, Any], types: Sequence[int] = (), text: str = "", variables: Variables | None = None
    ) -> Procedure:
        """The procedure that a CALL names."""
        environment = self.environment()
        environment.parameter_types, environment.text, environment.variables = list(types), text, variables
        bound = bind_procedure(node, environment)
        routine = self._routine(bound.oid)
        out = outputs(routine)
        pairs = zip(routine.parameters, bound.arguments, strict=True)
        given = [(argument.type, p.type_oid) for p, argument in pairs if p.mode in INPUT_MODES]
        columns = tuple(
            OutputColumn(ColumnId(n), p.name or f"column{n}", _meant(p.type_oid, given)) for n, p in enumerate(out, 1)
        )
        return Procedure(routine, bound, columns or None, environment.needs.listed())

    async def call_procedure(self, procedure: Procedure, params: Sequence[Any], *, atomic: bool) -> Any:
        """Execute CALL, and return the row of OUT parameters."""
        if self._host.access is not None:
            self._host.access.check(procedure.needs)
        routine, context = procedure.routine, self._host.context()
        context.transaction = self._host.transaction()
        types, values = [], []
        for parameter, argument in zip(routine.parameters, procedure.bound.arguments, strict=True):
            if parameter.mode == "o":
                continue
            function = compile_expression(argument, {})
            given = ParameterContext(context.eval, params)
            values.append(function((), given))
            types.append(argument.type)
        body = self._body(routine, CallSite(routine.id, tuple(types), routine.result_type, procedure.bound.collation))
        frame = Frame(body, self._host, context.eval, tuple(values))
        frame.atomic = atomic or bool(routine.settings) or routine.security_definer
        run = partial(self.run, frame)
        result = await (self._with_role_and_settings(routine, run) if _changes_environment(routine) else run())
        if not body.outputs or routine.language == "plpgsql":
            return tuple(frame.values[slot] for slot in body.outputs)
        if result is None:
            raise QueryError("procedure returned null record", "XX000")
        return tuple(result)

    async def call_within(self, frame: Frame, fragment: Fragment) -> None:
        """Execute CALL inside a body, and assign OUT parameters to the variables passed for them."""
        statement = checked(parse(fragment.text)[0])
        check_volatility(frame, statement)
        node = statement.node["CallStmt"]["funccall"]
        procedure = self.procedure(node, frame.types, fragment.text, meaning_of(frame, fragment))
        frame.query = fragment
        try:
            row = await self.call_procedure(procedure, tuple(frame.values), atomic=frame.atomic or frame.parts > 0)
        finally:
            frame.query = None
        results = iter(row)
        for position, parameter in enumerate(procedure.routine.parameters):
            if parameter.mode not in OUTPUT_MODES:
                continue
            value = next(results)
            argument_index = procedure.bound.given[position] if procedure.bound.given else position
            argument = node["args"][argument_index] if argument_index >= 0 else {}
            argument = argument.get("NamedArgExpr", {}).get("arg", argument)
            names = [
                part["String"]["sval"] for part in argument.get("ColumnRef", {}).get("fields", []) if "String" in part
            ]
            found = fragment.names.find(names) if names else None
            if found is None:
                raise QueryError(
                    f'procedure parameter "{parameter.name}" is an output parameter but corresponding argument is not'
                    " writable",
                    "42601",
                )
            put(frame, Target(found[0], tuple(found[1])), value, parameter.type_oid)

    # ---- DO --------------------------------------------------------------------------------------

    async def do(self, source: str) -> None:
        """Run an anonymous block in PL/pgSQL."""
        body = Compiled("inline_code_block", "plpgsql", [], oids.VOID, returns_set=False)
        source = with_escapes(source) if self._host.settings.backslashes_escape else source
        read(body, source, Names(), Types(self.environment(), body.variables), self._host.settings)
        check_returns(body)
        frame = Frame(body, self._host, self._host.context().eval, ())
        frame.atomic = self._host.in_block
        if self._frames:
            outer = self._frames[-1]
            frame.atomic = outer.atomic or outer.parts > 0 or outer.query is None or not outer.query.is_do
        await self.run(frame)


def _compiled_for(routine: Routine, use: CallSite, environment: BindEnvironment) -> Compiled:
    body = compiled_for(routine, use, environment)
    compile_as_expression(body, environment)
    return body


def _meant(type_oid: int, given: Sequence[tuple[int, int]]) -> int:
    """The actual type of a parameter in a call. `given` has (actual type, declared type) for each argument."""
    if type_oid not in polymorphic.TYPES:
        return type_oid
    return polymorphic.enforce([actual for actual, _ in given], [declared for _, declared in given], type_oid)[1]


def _copy_rows(rows: Sequence[Any]) -> list[Any]:
    """Copy the rows fetched from a cursor into a list, which needs no closing."""
    taken: list[Any] = Pile()
    try:
        for batch in batches_of(rows):
            taken += batch
            yield_point()
    finally:
        let_go(rows)
    return taken


def _changes_environment(routine: Routine) -> bool:
    """Whether a routine runs with different settings or a different role than its caller."""
    return routine.security_definer or bool(routine.settings)


def _as_result(frame: Frame, value: Any, type_oid: int) -> Any:
    body = frame.body
    if body.fields:
        if value is not None and not isinstance(value, Record):
            raise QueryError("cannot return non-composite value from function returning composite type", "42804")
        return None if value is None else returned_row(frame, value, type_oid)
    if body.result in (oids.TRIGGER, oids.RECORD):
        return with_checked_fields(frame, value, type_oid)
    return converted(value, type_oid, body.result, -1, frame.context)


def _in_domains(frame: Frame, value: Any) -> Any:
    """Check a result against its declared domains. Raises: 23502, 23514."""
    checked, known = frame.body.checked, dict(enumerate(frame.result_domains))
    if not frame.body.fields or (frame.body.routine is not None and frame.body.routine.result_domain):
        return in_domain(frame, checked[0], value, known.get(0, 0))
    for position, (variable, part) in enumerate(zip(checked, value or (), strict=False)):
        if variable.domain:
            in_domain(frame, variable, part, known.get(position, 0))
    return value
