"""Advisory lock functions: blocking or non-blocking, shared or exclusive, session- or transaction-level.

`context.session.advisory` manages the locks. If a call has to wait, the expressions of its row are evaluated again
afterwards, but each lock is still acquired or released only once.

Source: PostgreSQL 15, chapter 9.27.10 and src/backend/utils/adt/lockfuncs.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements

_MASK: Final = 0xFFFF_FFFF


def _number(parts: tuple[int, ...]) -> tuple[int, int, int]:
    """Return (classid, objid, objsubid) for one bigint or two integers. The two key spaces do not overlap."""
    if len(parts) == 1:
        return parts[0] >> 32 & _MASK, parts[0] & _MASK, 1
    return parts[0] & _MASK, parts[1] & _MASK, 2


def _lock(*, shared: bool, transactional: bool) -> Callable[..., str]:
    def lock(context: EvalContext, *parts: int) -> str:
        context.session.advisory.acquire(_number(parts), shared=shared, transactional=transactional, waits=True)
        return ""

    return lock


def _try_lock(*, shared: bool, transactional: bool) -> Callable[..., bool]:
    def try_lock(context: EvalContext, *parts: int) -> bool:
        return context.session.advisory.acquire(_number(parts), shared=shared, transactional=transactional, waits=False)

    return try_lock


def _unlock(*, shared: bool) -> Callable[..., bool]:
    def unlock(context: EvalContext, *parts: int) -> bool:
        return context.session.advisory.release(_number(parts), shared=shared)

    return unlock


def _register(name: str, function: Callable[..., object]) -> None:
    """Register a function for both key forms: one bigint, and two integers."""
    implements(f"{name}_int8", f"{name}_int4", context=True)(function)


for _shared, _mode in ((False, ""), (True, "_shared")):
    for _transactional, _level in ((False, ""), (True, "xact_")):
        _register(f"pg_advisory_{_level}lock{_mode}", _lock(shared=_shared, transactional=_transactional))
        _register(f"pg_try_advisory_{_level}lock{_mode}", _try_lock(shared=_shared, transactional=_transactional))
    _register(f"pg_advisory_unlock{_mode}", _unlock(shared=_shared))


@implements("pg_advisory_unlock_all", context=True)
def pg_advisory_unlock_all(context: EvalContext) -> str:
    """Release all session-level advisory locks."""
    context.session.advisory.release_all()
    return ""
