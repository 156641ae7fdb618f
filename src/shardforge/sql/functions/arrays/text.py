"""Arrays to delimited text and back: array_to_string and string_to_array.

Source: PostgreSQL 15, section 9.19.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain

from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import registry as types
from shardforge.sql.types.values import Array


@implements("array_to_text", "array_to_text_null", context=True, typed=True)
def array_to_string(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., str | None]:
    """Join the elements' text with a separator. NULLs are written as `null` if it is given, and otherwise skipped."""
    element = types.type_by_oid(arg_types[0]).element

    def call(ctx: EvalContext, array: Array | None, separator: str | None, null: str | None = None) -> str | None:
        if array is None or separator is None:
            return None
        write = types.output_function(element, ctx.settings)
        items = (item for item in each(array.elements) if item is not None or null is not None)
        return sliced.enclosed("", frozen(null or "" if item is None else write(item) for item in items), separator, "")

    return call


def _split(text: str, separator: str | None, null: str | None) -> Iterable[str | None]:
    found: Iterable[str]
    if separator is None or not text:
        found = each(text)
    elif not separator:
        found = [text]
    elif len(text) <= sliced.SMALL:
        found = text.split(separator)
    else:
        found = chain.from_iterable(sliced.fields(text, separator))
    return found if null is None else (None if field == null else field for field in found)


@implements("text_to_array", "text_to_array_null")
def string_to_array(text: str | None, separator: str | None, null: str | None = None) -> Array | None:
    """Split text at each separator, or into characters if it is NULL. Fields equal to `null` become NULL."""
    return None if text is None else Array(_split(text, separator, null))


@implements("text_to_table", "text_to_table_null")
def string_to_table(text: str | None, separator: str | None, null: str | None = None) -> Sequence[str | None]:
    """Split text into rows at each separator. Fields equal to `null` become NULL."""
    return frozen(_split(text or "", separator, null))
