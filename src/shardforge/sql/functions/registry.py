"""The registry of function and operator implementations, keyed by PostgreSQL's internal names.

The binder resolves a call to a pg_proc row, and `implementation(row)` finds the Python function for it. It first tries
the key `name(argument types)`, with type names as format_type prints them: `@implements("lpad(text,integer)")`. That
form is used for SQL-language functions, and where several functions share one internal name. Otherwise the key is
pg_proc.prosrc: `@implements("int4pl")`.

Functions are called with Python values. A strict function (proisstrict) is never called with None. VARIADIC arguments
are passed as one Array, except to VARIADIC "any" functions (concat, format, num_nulls ...), which receive them
individually as written. A set-returning function returns an iterable of values, or of tuples if it has several output
columns.

With `context=True` the first argument is the `EvalContext`. With `typed=True` the decorated function is a factory that
is called once when a plan is compiled: `factory(arg_types, result_type) -> callable`. With both, the returned callable
takes the context first. The first lookup imports every module of this package, which registers its functions.
Aggregates and window functions are in `aggregates`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from itertools import chain
from pkgutil import walk_packages
from typing import Any

from shardforge.sql.pgdata import ProcRow
from shardforge.sql.pgdata.modules import extension_modules
from shardforge.sql.types import registry as types
from shardforge.versions import OLDEST, ClusterVersion, too_early

type Function = Callable[..., Any]


@dataclass(slots=True, frozen=True)
class Implementation:
    """The callable for one function. If `needs_context` is set, its first argument is the EvalContext."""

    call: Function
    needs_context: bool


@dataclass(slots=True, frozen=True)
class _Registered:
    call: Function
    context: bool
    typed: bool
    since: ClusterVersion


_registered: dict[str, _Registered] = {}


def implements[F: Callable[..., Any]](
    *keys: str, context: bool = False, typed: bool = False, since: ClusterVersion = OLDEST
) -> Callable[[F], F]:
    """Register the decorated function for each key: a prosrc, or `name(argument types)`.

    `since` is the first cluster version in which every node has the function.
    """

    def register(function: F) -> F:
        for key in keys:
            assert key not in _registered, f"{key} is implemented twice"
            _registered[key] = _Registered(function, context, typed, since)
        return function

    return register


def signature(proc: ProcRow) -> str:
    """Return `name(argument types)`, in the form that `implements` uses for keys."""
    return f"{proc.proname}({','.join(types.format_type(oid, None) for oid in proc.proargtypes)})"


def load_in_steps() -> Iterator[None]:
    """Import the function modules, yielding after each one. Importing all of them takes about 0.1 s."""
    package = import_module(__package__)
    own = (module.name for module in walk_packages(package.__path__, f"{__package__}."))
    for name in chain(own, extension_modules()):
        import_module(name)
        yield


@cache
def load() -> None:
    """Import all function modules, if that has not been done yet."""
    for _ in load_in_steps():
        pass


def _find(proc: ProcRow) -> _Registered | None:
    load()
    found = _registered.get(signature(proc))
    if found is None and proc.prosrc and proc.prolang in ("internal", "c"):
        found = _registered.get(proc.prosrc)
    return found


def implementation(
    proc: ProcRow, arg_types: tuple[int, ...] | None = None, result_type: int | None = None
) -> Implementation | None:
    """Return the implementation of `proc` for a call with these actual types, or None if there is none.

    The types default to the declared ones. Pass the actual types if the function is polymorphic.
    """
    found = _find(proc)
    if found is None:
        return None
    call = found.call
    if found.typed:
        actual = proc.proargtypes if arg_types is None else arg_types
        call = call(actual, proc.prorettype if result_type is None else result_type)
    return Implementation(call, found.context)


def context_family(proc: ProcRow) -> str | None:
    """Return the module name (such as "datetime.zone") of a function that takes the context, or else None."""
    found = _find(proc)
    if found is None or not found.context:
        return None
    return getattr(found.call, "__module__", "").removeprefix(f"{__package__}.")


def is_implemented(proc: ProcRow) -> bool:
    """Whether `proc` has an implementation."""
    return _find(proc) is not None


def require_on_all_nodes(proc: ProcRow, version: ClusterVersion) -> None:
    """Raises: 55000 if a node of a cluster at `version` may lack `proc`, and so fail to write a table that uses it."""
    found = _find(proc)
    if found is not None and found.since > version:
        raise too_early(f"a definition that calls {signature(proc)}", found.since)
