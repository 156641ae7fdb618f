"""Runs user-defined Python functions in a child process (`python_program.py`), one per session.

Cancelling a statement kills that process, so even an endless loop can be stopped. The next call starts a new process.
Values are mapped as in PL/Python: numbers, booleans and bytes are native values, arrays are lists, rows are
dictionaries, and everything else is text.

Source: PostgreSQL 15, chapter 46 of the manual (PL/Python).
"""

from __future__ import annotations

import asyncio
import keyword
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Routine
from shardforge.sql.catalog.routines import inputs
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.routines.frame import Frame
from shardforge.sql.routines.python_program import NUMERIC, definition, extension
from shardforge.sql.types import oids
from shardforge.sql.types.registry import find_type, input_function, output_function
from shardforge.sql.types.values import Array, Record

PYTHON: Final = "python"
"""The name of the language."""
_PROGRAM: Final = Path(__file__).with_name("python_program.py")
_NATIVE_TYPES: Final = (oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.FLOAT4, oids.FLOAT8, oids.BYTEA)
_JSON: Final = (oids.JSON, oids.JSONB)
_BYTES_MAX: Final = 256 << 20
_json: Final = msgspec.json.Encoder(decimal_format="number")


def argument_names(names: Sequence[str]) -> list[str]:
    """The Python parameter names: each SQL name that is a valid identifier, plus the list `args` of all values."""
    found = [name if name.isidentifier() and not keyword.iskeyword(name) else "" for name in names]
    return [name or f"_argument{index}" for index, name in enumerate(found, 1)] + ["args"]


def check(routine: Routine) -> None:
    """Raises: 42601 if the body is not valid Python."""
    names = argument_names([parameter.name for parameter in inputs(routine)])
    try:
        compile(definition(routine.source, names), routine.name, "exec")
    except (SyntaxError, ValueError) as error:
        raise QueryError(f'could not compile Python function "{routine.name}"', "42601", detail=str(error)) from None


def switched_off() -> QueryError:
    """The error for a node on which Python functions are disabled."""
    hint = "Set sql.python_functions = true in the node's configuration."
    return QueryError("Python functions are disabled", "0A000", hint=hint)


class Interpreter:
    """A session's Python process, started on first use."""

    def __init__(self, *, enabled: bool) -> None:
        self._enabled = enabled
        self._process: Process | None = None
        self._sent_functions: set[str] = set()

    @property
    def is_running(self) -> bool:
        """Whether it has a process."""
        return self._process is not None

    async def call(self, frame: Frame) -> Any:
        """A function's result as a Python value. Raises: 38000 for an exception."""
        if not self._enabled:
            raise switched_off()
        body = frame.body
        routine = body.routine
        assert routine is not None, "a body in Python is a function's"
        given = body.variables[: len(inputs(routine))]
        key = f"{routine.id}.{routine.version}"
        values = [to_python(frame.values[place], v.type, frame.context) for place, v in enumerate(given)]
        source = None if key in self._sent_functions else routine.source
        request = (
            key,
            routine.name,
            source,
            argument_names([v.name for v in given]),
            [*values, values],
            body.returns_set,
        )
        result, failure = await self._ask(msgspec.msgpack.encode(request))
        self._sent_functions.add(key)
        if failure is not None:
            kind, message, traceback = failure
            raise QueryError(f"{kind}: {message}", "38000", context=traceback)
        return result

    async def _ask(self, data: bytes) -> Any:
        if len(data) > _BYTES_MAX:
            raise QueryError("the arguments of a Python function are too large", "54000")
        process = self._process
        if process is None:
            process = self._process = await asyncio.create_subprocess_exec(
                sys.executable, "-I", str(_PROGRAM), stdin=PIPE, stdout=PIPE
            )
        assert process.stdin is not None, "a pipe"
        assert process.stdout is not None, "a pipe"
        try:
            process.stdin.write(len(data).to_bytes(4, "big") + data)
            await process.stdin.drain()
            head = await process.stdout.readexactly(4)
            response = await process.stdout.readexactly(int.from_bytes(head, "big"))
        except OSError, asyncio.IncompleteReadError:
            await self.end()
            raise QueryError("the process that runs Python functions has exited", "38000") from None
        except BaseException:
            await self.end()
            raise
        return msgspec.msgpack.decode(response, ext_hook=extension)

    async def end(self) -> None:
        """Kill the process, even during a call."""
        process, self._process = self._process, None
        self._sent_functions.clear()
        if process is not None and process.returncode is None:
            process.kill()
            await process.wait()


# ---- values --------------------------------------------------------------------------------------


def to_python(value: Any, type_oid: int, context: EvalContext) -> Any:
    """Convert an SQL value to the form that is sent to the process."""
    if value is None or type_oid in _NATIVE_TYPES:
        return value
    if isinstance(value, Record):
        fields = zip(value.names, value, value.types, strict=True)
        return {name: to_python(item, oid, context) for name, item, oid in fields}
    if isinstance(value, Array):
        element = _element(type_oid)
        return _nested([to_python(item, element, context) for item in value.elements], value.dims)
    text = output_function(type_oid, context.settings)(value)
    return msgspec.msgpack.Ext(NUMERIC, text.encode()) if type_oid == oids.NUMERIC else text


def _element(array: int) -> int:
    found = find_type(array)
    assert found is not None, "the type of an array"
    return found.element


def _nested(elements: list[Any], dims: Sequence[int]) -> list[Any]:
    for size in reversed(dims[1:]):
        elements = [elements[start : start + size] for start in range(0, len(elements), size)]
    return elements


def from_python(value: Any, type_oid: int, context: EvalContext) -> Any:
    """Convert a function's result to an SQL value. Raises any error of the type's input function."""
    if value is None or (isinstance(value, bytes) and type_oid == oids.BYTEA):
        return value
    if type_oid == oids.BOOL and not isinstance(value, str):
        return bool(value)
    if type_oid in _JSON and not isinstance(value, str):
        value = _json.encode(value).decode()
    found = find_type(type_oid)
    if isinstance(value, list) and found is not None and found.element:
        elements, dims = _flat(value)
        return Array((from_python(item, found.element, context) for item in elements), dims if elements else ())
    text = str(value).lower() if isinstance(value, bool) else str(value)
    return input_function(type_oid, context.settings)(text)


def _flat(value: list[Any]) -> tuple[list[Any], tuple[int, ...]]:
    """Flatten nested lists into (elements in row-major order, dimensions). Raises: 2202E if they are ragged."""
    if not value or not all(isinstance(item, list) for item in value):
        return value, (len(value),)
    parts = [_flat(item) for item in value]
    if any(dims != parts[0][1] for _, dims in parts):
        raise QueryError("multidimensional arrays must have array expressions with matching dimensions", "2202E")
    return [item for elements, _ in parts for item in elements], (len(value), *parts[0][1])


def as_result(frame: Frame, value: Any) -> Any:
    """Convert one result: a scalar, or a row from a dictionary or list. Raises: 42804."""
    body, context = frame.body, frame.context
    if not body.fields:
        return from_python(value, body.result, context)
    if value is None:
        return None
    if isinstance(value, dict):
        given = [value.get(name) for name, _, _ in body.fields]
    elif isinstance(value, list) and len(value) == len(body.fields):
        given = value
    else:
        raise QueryError("the function must return a row: a dictionary, or a list with one item per column", "42804")
    field_values = [from_python(item, oid, context) for item, (_, oid, _) in zip(given, body.fields, strict=True)]
    row = Record(field_values, tuple(f[1] for f in body.fields), tuple(f[0] for f in body.fields))
    frame.host.routines.field_domains.check(row, body.result)
    return row
