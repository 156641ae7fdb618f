"""Functions that cancel, terminate or inspect other sessions on any node.

Source: PostgreSQL 15, src/backend/storage/ipc/signalfuncs.c and src/backend/utils/adt/lockfuncs.c.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import FunctionHost
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.values import Array

_SIGNAL_BACKEND: Final = 4200


def check_may_interrupt(access: Access | None, user: str, *, terminate: bool) -> None:
    """Check that the current role may terminate or cancel a session of `user`. Raises: 42501."""
    if access is None:
        return
    verb, participle, what = ("terminate", "terminated", "process") if terminate else ("cancel", "canceled", "query")
    role = (access.present or access).catalog.role_named(user)
    if role is None or role.superuser:
        raise QueryError(f"must be a superuser to {verb} superuser {what}", "42501")
    if role.id not in access.roles and _SIGNAL_BACKEND not in access.roles:
        raise QueryError(
            f"must be a member of the role whose {what} is being {participle} or member of pg_signal_backend", "42501"
        )


def _interruptible(session: FunctionHost, pid: int, *, terminate: bool) -> tuple[str, int] | None:
    """Check that the current role may interrupt session `pid`, and return that session's identity. Raises: 42501.

    If there is no such session, send a warning and return None.
    """
    other = wait_here(session.backends.identify(pid))
    if other is None:
        session.notice("WARNING", "01000", f"PID {pid} is not a PostgreSQL backend process")
    else:
        check_may_interrupt(session.access, other[0], terminate=terminate)
    return other


@implements("pg_cancel_backend", context=True)
def pg_cancel_backend(context: EvalContext, pid: int) -> bool:
    """Cancel a session's statement."""
    session = context.session
    other = _interruptible(session, pid, terminate=False)
    if pid == session.process_id:
        raise QueryError("canceling statement due to user request", "57014")
    return other is not None and wait_here(session.backends.interrupt(pid, other, terminate=False))


@implements("pg_terminate_backend", context=True)
def pg_terminate_backend(context: EvalContext, pid: int, timeout_ms: int) -> bool:
    """Terminate a session. With a timeout, wait for it to exit, and return whether it did so in time."""
    if timeout_ms < 0:
        raise QueryError('"timeout" must not be negative', "22003")
    session = context.session
    other = _interruptible(session, pid, terminate=True)
    if other is None or not wait_here(session.backends.interrupt(pid, other, terminate=True)):
        return False
    if pid == session.process_id:  # raise now, or the statement could succeed without ever waiting again
        raise QueryError("terminating connection due to administrator command", "57P01")
    if not timeout_ms or wait_here(session.backends.has_ended(pid, timeout_ms / 1000)):
        return True
    unit = "millisecond" if timeout_ms == 1 else "milliseconds"
    session.notice("WARNING", "01000", f"backend with PID {pid} did not terminate within {timeout_ms} {unit}")
    return False


@implements("pg_blocking_pids", context=True)
def pg_blocking_pids(context: EvalContext, pid: int) -> Array:
    """The sessions that block a given session."""
    return Array(wait_here(context.session.backends.blocking(pid)))


@implements("pg_safe_snapshot_blocking_pids")
def pg_safe_snapshot_blocking_pids(pid: int) -> Array:
    """An empty array, since every snapshot is safe."""
    return Array(())


@implements("pg_isolation_test_session_is_blocked", context=True)
def pg_isolation_test_session_is_blocked(context: EvalContext, pid: int, others: Array) -> bool:
    """Whether a session is blocked by any of the given sessions."""
    return not set(wait_here(context.session.backends.blocking(pid))).isdisjoint(others.elements)
