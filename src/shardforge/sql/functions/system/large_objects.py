"""Large objects as functions: lo_create, lo_open, loread and their kin. `context.session.large_objects` does the work.

All of them wait for storage, and so may stand where a function can wait (`waiting`).
Source: PostgreSQL 15, src/backend/libpq/be-fsstubs.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements

_METHODS: Final = {
    "be_lo_create": "create",
    "be_lo_unlink": "unlink",
    "be_lo_open": "open",
    "be_lo_close": "close",
    "be_loread": "read",
    "be_lowrite": "write",
    "be_lo_lseek64": "seek",
    "be_lo_tell64": "tell",
    "be_lo_truncate": "truncate",
    "be_lo_truncate64": "truncate",
    "be_lo_from_bytea": "from_bytes",
    "be_lo_get": "get",
    "be_lo_get_fragment": "get",
    "be_lo_put": "put",
}
"""By PostgreSQL's names: what does it."""
_INT4_MAX: Final = 2**31 - 1


def _carry_out(context: EvalContext, method: str, *args: Any) -> Any:
    """The result of a method of the session's large objects."""
    return wait_here(getattr(context.session.large_objects, method)(*args))


def _function(method: str) -> Callable[..., Any]:
    return lambda context, *args: _carry_out(context, method, *args)


for _name, _method in _METHODS.items():
    implements(_name, context=True)(_function(_method))


@implements(*(f"has_largeobject_privilege_{form}" for form in ("id", "id_id", "name_id")), context=True)
def has_largeobject_privilege(context: EvalContext, *args: Any) -> Any:
    """has_largeobject_privilege([role,] object, rights)."""
    role = args[0] if len(args) == 3 else context.session.settings.user
    return _carry_out(context, "has_privilege", role, *args[-2:])


@implements("be_lo_creat", context=True)
def lo_creat(context: EvalContext, mode: int) -> int:
    """A new object; the mode means nothing any more."""
    return int(_carry_out(context, "create", 0))


def _small(place: int, name: str, number: int) -> int:
    if place > _INT4_MAX:
        raise QueryError(f"{name} result out of range for large-object descriptor {number}", "22003")
    return place


@implements("be_lo_lseek", context=True)
def lo_lseek(context: EvalContext, number: int, offset: int, whence: int) -> int:
    """lo_lseek64 for objects of less than two gigabytes."""
    return _small(_carry_out(context, "seek", number, offset, whence), "lo_lseek", number)


@implements("be_lo_tell", context=True)
def lo_tell(context: EvalContext, number: int) -> int:
    """lo_tell64 for objects of less than two gigabytes."""
    return _small(_carry_out(context, "tell", number), "lo_tell", number)


@implements("be_lo_import", "be_lo_import_with_oid", "be_lo_export", context=True)
def lo_import(context: EvalContext, *args: Any) -> int:
    """Files of the server."""
    raise unsupported("reading and writing files of the server", hint="Use psql's \\lo_import and \\lo_export.")
