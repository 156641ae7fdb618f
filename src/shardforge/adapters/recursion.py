"""Raises the recursion limit for deeply nested statements, and provides a stack large enough for it.

Parsing, binding, planning and evaluation traverse trees recursively. Python limits the number of calls, but calls that
pass through C (sort keys, tuple comparison, JSON decoding) also consume the thread's stack. So the limit is raised only
as far as the main thread's stack allows. Beyond the limit a statement fails with 54001, and the process survives.

The interpreter's own stack check must never be reached. Near that limit it defers freeing objects, and switching
greenlets while such objects are pending crashes the process (greenlet 3.5).
"""

from __future__ import annotations

import ctypes
import resource
import sys
import threading

STACK_BYTES = 64 * 1024 * 1024
"""Well within the gap that the kernel leaves below the main thread's stack, regardless of the soft limit."""
BYTES_PER_CALL = 8 * 1024
"""An upper bound on the C stack used per Python call. Measured: 1.3 kB through `map`, 5.5 kB through `sorted`."""
CALLS_MAX = 8_000
CALLS_MIN = 1_600
"""Each PL/pgSQL nesting level takes at least three calls, and applications rely on nearly 500 levels."""

_starting = threading.Lock()


def allow_nested_routines() -> None:
    """Raise the recursion limit to the minimum that a node needs. This is also done in a user's own process."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), CALLS_MIN))


def start_with_deep_stack(thread: threading.Thread) -> None:
    """Start a thread that will run nodes. The default stack can be as small as 2 MB."""
    with _starting:
        before = threading.stack_size(STACK_BYTES)
        try:
            thread.start()
        finally:
            threading.stack_size(before)


def allow_deep_statements() -> int:
    """Raise the recursion limit in a server's main thread, and return the resulting limit."""
    if threading.current_thread() is not threading.main_thread():
        return sys.getrecursionlimit()
    soft, hard = resource.getrlimit(resource.RLIMIT_STACK)
    target = STACK_BYTES if hard == resource.RLIM_INFINITY else min(STACK_BYTES, hard)
    # On other systems the stack size is fixed at program start, and macOS can reject the call.
    if sys.platform == "linux" and soft != resource.RLIM_INFINITY and soft < target:
        resource.setrlimit(resource.RLIMIT_STACK, (target, hard))
        soft = _update_stack_bounds() or soft
    stack = STACK_BYTES if soft == resource.RLIM_INFINITY else soft
    calls = min(CALLS_MAX, stack // BYTES_PER_CALL)
    sys.setrecursionlimit(max(sys.getrecursionlimit(), calls))
    return sys.getrecursionlimit()


def _update_stack_bounds() -> int:
    """Update the interpreter's record of this thread's stack bounds, which it measures only at startup.

    Returns the stack size, or 0 if the bounds were not updated.
    """
    libc, python = ctypes.CDLL(None), ctypes.PyDLL(None)
    attributes = (ctypes.c_size_t * 32)()  # larger than any pthread_attr_t
    if libc.pthread_getattr_np(ctypes.c_ulong(threading.get_ident()), attributes):
        return 0
    lowest, size = ctypes.c_void_p(), ctypes.c_size_t()
    libc.pthread_attr_getstack(attributes, ctypes.byref(lowest), ctypes.byref(size))
    libc.pthread_attr_destroy(attributes)
    python.PyThreadState_Get.restype = ctypes.c_void_p
    python.PyUnstable_ThreadState_SetStackProtection(ctypes.c_void_p(python.PyThreadState_Get()), lowest, size)
    return size.value
