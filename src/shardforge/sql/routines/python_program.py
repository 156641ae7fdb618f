"""The process that runs a session's Python functions. It reads requests on stdin and writes responses on stdout.

It runs as a standalone script, with no access to the database. A message is a four-byte length followed by msgpack. A
request is (key, name, source or None if already sent, argument names, arguments, whether it returns a set). A response
is (result, None) or (None, (exception type, message, traceback)).
"""

from __future__ import annotations

import os
import sys
import textwrap
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from typing import Any, Final

import msgspec

NUMERIC: Final = 1
"""The msgpack extension type for decimal numbers, encoded as text."""
_INT64: Final = range(-(2**63), 2**63)


def plain(value: Any) -> Any:
    """Convert a value for msgpack. Unsupported numbers become decimals, and other unsupported objects become text."""
    if value is None or isinstance(value, (bool, float, str, bytes)) or (type(value) is int and value in _INT64):
        return value
    if isinstance(value, (int, Decimal)):
        return msgspec.msgpack.Ext(NUMERIC, str(value).encode())
    if isinstance(value, Mapping):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, Iterable):
        return [plain(item) for item in value]
    return str(value)


def extension(code: int, data: memoryview) -> Any:
    """Decode a msgpack extension type."""
    return Decimal(bytes(data).decode()) if code == NUMERIC else bytes(data)


def definition(source: str, arguments: Iterable[str]) -> str:
    """The Python source of a function with this body."""
    lines = textwrap.dedent(source.strip("\n")).splitlines()
    return "\n".join([f"def function({', '.join(arguments)}):", " pass", *(f" {line}" for line in lines), ""])


def defined(name: str, source: str, arguments: Iterable[str], names: dict[str, Any]) -> Callable[..., Any]:
    """Compile and return a function with this body."""
    exec(compile(definition(source, arguments), name, "exec"), names)
    function: Callable[..., Any] = names["function"]
    return function


def _exit_with_parent(parent: int) -> None:
    """Exit this process, even during a call, once the parent node has exited."""
    while os.getppid() == parent:
        time.sleep(1)
    os._exit(1)


def main() -> None:
    """Serve requests until the session ends."""
    threading.Thread(target=_exit_with_parent, args=(os.getppid(),), daemon=True).start()
    requests, responses = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # what functions print goes to the node's log
    decoder = msgspec.msgpack.Decoder(ext_hook=extension)
    functions: dict[str, Callable[..., Any]] = {}
    shared: dict[str, Any] = {}
    while head := requests.read(4):
        key, name, source, arguments, values, is_set = decoder.decode(requests.read(int.from_bytes(head, "big")))
        result, failure = None, None
        try:
            if source is not None:
                functions[key] = defined(name, source, arguments, {"GD": shared, "SD": {}})
            found = functions[key](*values)
            result = plain(list(found) if is_set and found is not None else found)
        except BaseException as error:  # noqa: BLE001 - whatever the function raises is the statement's error
            lines = "".join(traceback.format_tb(error.__traceback__)[1:])
            failure = (type(error).__name__, str(error), f"Traceback (most recent call last):\n{lines}".rstrip())
        data = msgspec.msgpack.encode((result, failure))
        responses.write(len(data).to_bytes(4, "big") + data)
        responses.flush()


if __name__ == "__main__":
    main()
