"""Large object functions, such as lo_create, lo_open and loread.

They delegate to the async methods of `context.session.large_objects`. All of them wait for storage, by suspending the
statement with `wait_here`, so they can be called only where a function is allowed to wait.

Source: PostgreSQL 15, src/backend/libpq/be-fsstubs.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import LargeObjects
from shardforge.sql.functions.registry import implements

_INT4_MAX: Final = 2**31 - 1


def _forward(method: Callable[[LargeObjects], Callable[..., Awaitable[object]]], *sources: str) -> None:
    """Register functions that forward their arguments to a method of the session's large objects."""

    def call(context: EvalContext, *args: object) -> object:
        return wait_here(method(context.session.large_objects)(*args))

    implements(*sources, context=True)(call)


_forward(lambda objects: objects.create, "be_lo_create")
_forward(lambda objects: objects.from_bytes, "be_lo_from_bytea")
_forward(lambda objects: objects.unlink, "be_lo_unlink")
_forward(lambda objects: objects.get, "be_lo_get", "be_lo_get_fragment")
_forward(lambda objects: objects.put, "be_lo_put")
_forward(lambda objects: objects.open, "be_lo_open")
_forward(lambda objects: objects.close, "be_lo_close")
_forward(lambda objects: objects.read, "be_loread")
_forward(lambda objects: objects.write, "be_lowrite")
_forward(lambda objects: objects.seek, "be_lo_lseek64")
_forward(lambda objects: objects.tell, "be_lo_tell64")
_forward(lambda objects: objects.truncate, "be_lo_truncate", "be_lo_truncate64")


@implements(*(f"has_largeobject_privilege_{form}" for form in ("id", "id_id", "name_id")), context=True)
def has_largeobject_privilege(context: EvalContext, *args: Any) -> bool | None:
    """has_largeobject_privilege([role,] object, rights)."""
    role = args[0] if len(args) == 3 else context.settings.user
    return wait_here(context.session.large_objects.has_privilege(role, *args[-2:]))


@implements("be_lo_creat", context=True)
def lo_creat(context: EvalContext, mode: int) -> int:
    """Create a large object. `mode` is obsolete and ignored."""
    return wait_here(context.session.large_objects.create(0))


def _checked_int4(position: int, name: str, number: int) -> int:
    if position > _INT4_MAX:
        raise QueryError(f"{name} result out of range for large-object descriptor {number}", "22003")
    return position


@implements("be_lo_lseek", context=True)
def lo_lseek(context: EvalContext, number: int, offset: int, whence: int) -> int:
    """lo_lseek64 for objects of less than two gigabytes."""
    return _checked_int4(wait_here(context.session.large_objects.seek(number, offset, whence)), "lo_lseek", number)


@implements("be_lo_tell", context=True)
def lo_tell(context: EvalContext, number: int) -> int:
    """lo_tell64 for objects of less than two gigabytes."""
    return _checked_int4(wait_here(context.session.large_objects.tell(number)), "lo_tell", number)


@implements("be_lo_import", "be_lo_import_with_oid", "be_lo_export", context=True)
def lo_import(context: EvalContext, *args: Any) -> int:
    """Reject lo_import and lo_export, because access to the server's files is not supported."""
    raise unsupported("reading and writing files on the server", hint="Use psql's \\lo_import and \\lo_export.")
