"""Room for deeply nested statements: the interpreter's recursion limit, with a stack that bears it.

Parsing, binding, planning and evaluating walk trees by recursion. Python counts calls; those that go through C (sorting
keys, comparing tuples, decoding JSON) also need the thread's stack, so the limit is raised only as far as the stack of
the main thread can follow. Beyond the limit a statement fails with 54001, never the process.

The interpreter's own check of the stack must not be reached. Near that end it postpones the freeing of objects, and a
switch of greenlets with such objects pending crashes the process (greenlet 3.5).
"""

from __future__ import annotations

import ctypes
import resource
import sys
import threading

STACK_BYTES = 64 * 1024 * 1024
"""Well inside the gap that the kernel leaves below the main thread's stack, whatever the soft limit was."""
BYTES_PER_CALL = 8 * 1024
"""More than any way through C takes from one Python call to the next; measured: 1.3 kB by `map`, 5.5 kB by `sorted`."""
CALLS_MAX = 8_000
CALLS_MIN = 1_600
"""A level of PL/pgSQL takes three calls or more, and programs count on nearly 500 levels."""

_starting = threading.Lock()


def allow_nested_routines() -> None:
    """Raise the recursion limit as little as a node needs, also in a process that is the user's."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), CALLS_MIN))


def start_with_deep_stack(thread: threading.Thread) -> None:
    """Start a thread on which nodes run. The default stack may have only 2 MB."""
    with _starting:
        before = threading.stack_size(STACK_BYTES)
        try:
            thread.start()
        finally:
            threading.stack_size(before)


def allow_deep_statements() -> int:
    """Raise the recursion limit in the main thread of a server; returns the limit in force."""
    if threading.current_thread() is not threading.main_thread():
        return sys.getrecursionlimit()
    soft, hard = resource.getrlimit(resource.RLIMIT_STACK)
    wanted = STACK_BYTES if hard == resource.RLIM_INFINITY else min(STACK_BYTES, hard)
    # Elsewhere the size of the stack is fixed when the program starts, and macOS may refuse the call.
    if sys.platform == "linux" and soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_STACK, (wanted, hard))
        soft = _announce_stack() or soft
    stack = STACK_BYTES if soft == resource.RLIM_INFINITY else soft
    calls = min(CALLS_MAX, stack // BYTES_PER_CALL)
    sys.setrecursionlimit(max(sys.getrecursionlimit(), calls))
    return sys.getrecursionlimit()


def _announce_stack() -> int:
    """Tell the interpreter the present bounds of this thread's stack, which it measures only at its start.

    Returns the size; 0 if the earlier bounds stay.
    """
    libc, python = ctypes.CDLL(None), ctypes.PyDLL(None)
    attributes = (ctypes.c_size_t * 32)()  # more than any pthread_attr_t
    if libc.pthread_getattr_np(ctypes.c_ulong(threading.get_ident()), attributes):
        return 0
    lowest, size = ctypes.c_void_p(), ctypes.c_size_t()
    libc.pthread_attr_getstack(attributes, ctypes.byref(lowest), ctypes.byref(size))
    libc.pthread_attr_destroy(attributes)
    python.PyThreadState_Get.restype = ctypes.c_void_p
    python.PyUnstable_ThreadState_SetStackProtection(ctypes.c_void_p(python.PyThreadState_Get()), lowest, size)
    return size.value
