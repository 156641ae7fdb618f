"""Calls of Sequoia, the OpenPGP library, that do not keep the event loop.

Sequoia holds the interpreter until it has read a whole message, for 9 ms a megabyte. So a child process does the large
calls, and a thread waits for it. The child is kept for the next call, and ends when the node closes its pipe.
"""

from __future__ import annotations

import atexit
import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import IO, Final

from shardforge.errors import QueryError
from shardforge.turns import on_thread

AT_ONCE: Final = 4096
"""Bytes of a call that the node does itself. A compressed message may hold a thousand times as many."""
ENCRYPT: Final = b"encrypt"
WITH_KEY: Final = b"decrypt with a key"
WITH_PASSWORD: Final = b"decrypt with a password"
_COMMAND: Final = "from shardforge.sequoia import serve; serve()"
_idle: Final[list[subprocess.Popen[bytes]]] = []


def call(task: bytes, data: bytes, key: bytes = b"", password: bytes = b"") -> bytes | None:
    """The data encrypted or decrypted; None if Sequoia refuses them or the key. Raises: 58000."""
    request = (task, data, key, password)
    answer = _done(*request) if len(data) + len(key) + len(password) <= AT_ONCE else on_thread(_asked, request)
    return answer[0] if answer else None


def _done(task: bytes, data: bytes, key: bytes, password: bytes) -> list[bytes]:
    """The result, or an empty list."""
    import pysequoia

    try:
        if task == ENCRYPT:
            return [pysequoia.encrypt(data, recipients=[pysequoia.Cert.from_bytes(key)], armor=False)]
        if task == WITH_KEY:
            read = pysequoia.decrypt(data, decryptor=pysequoia.Tsk.from_bytes(key).decryptor(password.decode() or None))
        else:
            read = pysequoia.decrypt(data, passwords=[password.decode()])
    except (RuntimeError, ValueError, TypeError):
        return []
    return [] if (plain := read.bytes) is None else [plain]


def _asked(request: Sequence[bytes]) -> list[bytes]:
    """`_done`, by a child."""
    child = None
    try:
        child = _child()
        assert child.stdin is not None, "a pipe"
        assert child.stdout is not None, "a pipe"
        _write(child.stdin, request)
        answer = _read(child.stdout)
    except (OSError, EOFError):
        if child is not None:
            _end(child)
        raise QueryError("the process for OpenPGP messages has failed", "58000") from None
    _idle.append(child)
    return answer


def _child() -> subprocess.Popen[bytes]:
    with suppress(IndexError):  # other threads take from the list too
        while (child := _idle.pop()).poll() is not None:
            _end(child)
        return child
    return subprocess.Popen(
        [sys.executable, "-P", "-c", _COMMAND],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        start_new_session=True,  # an interrupt from the keyboard is for the node
    )


def _end(child: subprocess.Popen[bytes]) -> None:
    with suppress(OSError), child:  # this closes its pipes and waits for it
        child.kill()


@atexit.register
def _end_idle() -> None:
    while _idle:
        _end(_idle.pop())


def serve() -> None:
    """The child's program."""
    with suppress(EOFError, BrokenPipeError):
        while True:
            _write(sys.stdout.buffer, _done(*_read(sys.stdin.buffer)))


def _write(pipe: IO[bytes], values: Sequence[bytes]) -> None:
    pipe.write(len(values).to_bytes(8))
    for value in values:
        pipe.write(len(value).to_bytes(8))
        pipe.write(value)
    pipe.flush()


def _read(pipe: IO[bytes]) -> list[bytes]:
    def take(size: int) -> bytes:
        if len(data := pipe.read(size)) < size:
            raise EOFError
        return data

    def number() -> int:
        return int.from_bytes(take(8))

    return [take(number()) for _ in range(number())]
