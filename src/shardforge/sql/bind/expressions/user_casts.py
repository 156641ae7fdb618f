"""Decides which user-defined casts (CREATE CAST) a text sees.

A new text sees the casts of the catalog. A stored definition sees those that it recorded at its creation, so neither
CREATE CAST nor DROP CAST changes its meaning. It records two kinds:

- A *considered* cast is an implicit cast that the binder found while it chose a function, an operator or a common type.
  It may not have been used, and creates no dependency.
- An *applied* cast converts a value. As in PostgreSQL, the definition depends on its function, but not on the cast.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from shardforge.sql.bind.expressions.coercion import CONTEXTS, Coercion, UserCasts, can_coerce
from shardforge.sql.bind.inheritance import ancestor_types
from shardforge.sql.bind.scope import Shared
from shardforge.sql.catalog.bindings import Binding, Sort
from shardforge.sql.catalog.snapshot import CatalogSnapshot

_CONSIDERED: Final = ("CONSIDERED",)


def considered_casts(shared: Shared) -> UserCasts:
    """The casts with which to choose a function, an operator or a common type."""
    return partial(_is_considered, shared) if shared.definition.considers_casts and _may_have_casts(shared) else None


def applied_casts(shared: Shared) -> UserCasts:
    """The casts with which to convert a value to a type that is already chosen."""
    return partial(applied_cast, shared) if _may_have_casts(shared) else None


def _may_have_casts(shared: Shared) -> bool:
    if shared.has_user_casts is None:
        catalog: CatalogSnapshot | None = shared.catalog  # stored text can be bound without a catalog
        shared.has_user_casts = catalog is not None and bool(catalog.routines.casts)
    return shared.has_user_casts or shared.definition.has_user_casts


def _is_considered(shared: Shared, ends: tuple[int, int], context: Coercion) -> bool:
    definition = shared.definition
    if shared.is_stored:  # a text without bindings is from a release that considered no cast
        return any(definition.recall(Sort.CAST, (), ends, details) for details in (_CONSIDERED, (context.name,)))
    if cast_in_catalog(shared.catalog, ends, context) is None:
        return False
    definition.record(Binding(Sort.CAST, (), ends, _CONSIDERED))
    return True


def applied_cast(shared: Shared, ends: tuple[int, int], context: Coercion) -> Binding | None:
    """The function and method of the cast from `ends[0]` to `ends[1]`, or None."""
    definition = shared.definition
    known = definition.recall(Sort.CAST, (), ends, (context.name,))
    if known is not None:
        return known
    found = cast_in_catalog(shared.catalog, ends, context)
    if found is None or ((definition.is_fixed or definition.is_spelled) and _converts_anyway(shared, ends, context)):
        return None  # the cast, if there is one, is newer than the text
    definition.record(found)
    return found


def _converts_anyway(shared: Shared, ends: tuple[int, int], context: Coercion) -> bool:
    return can_coerce(*ends, None, context) or ends[1] in ancestor_types(shared.catalog, ends[0])


def cast_in_catalog(catalog: CatalogSnapshot | None, ends: tuple[int, int], context: Coercion) -> Binding | None:
    """The cast that the catalog has for this context, or None. Stored text can be bound without a catalog."""
    found = None if catalog is None else catalog.routines.casts.get(ends)
    if found is None or context < CONTEXTS[found[1].context]:
        return None
    function, cast = found
    return Binding(Sort.CAST, (), ends, (context.name,), function.row.oid if cast.method == "f" else 0, cast.method)
