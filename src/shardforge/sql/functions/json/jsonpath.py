"""jsonb_path_query and the other jsonpath functions, and the operators @? and @@.

Errors about the structure of the data are suppressed if `silent` is set, and always by the operators. The _tz variants
can compare dates with and without a time zone, and are the only ones that receive a context. Source: PostgreSQL 15,
table 9.51.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.jsonpath_evaluate import SUPPRESSIBLE, Evaluator
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.jsonpath import JsonPath
from shardforge.sql.types.json.long_trees import list_of
from shardforge.sql.types.json.trees import JsonTree

_NO_VARIABLES: Final = Jsonb({})


def _evaluator(context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb) -> Evaluator:
    if not variables.is_object():
        raise QueryError(
            '"vars" argument is not an object',
            "22023",
            detail='Jsonpath parameters should be encoded as key-value pairs of "vars" object.',
        )
    return Evaluator(path, value, variables, context)


def _too_deep() -> QueryError:
    return QueryError("stack depth limit exceeded", "54001")


def _select(
    context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb, silent: bool
) -> list[JsonTree]:
    """Return the selected items. If an error is suppressed, return those found before it."""
    evaluator = _evaluator(context, value, path, variables)

    def selected() -> Iterator[JsonTree]:
        try:
            yield from evaluator.run()
        except QueryError as error:
            if not (silent and error.sqlstate.startswith(SUPPRESSIBLE)):
                raise
        except RecursionError:
            raise _too_deep() from None

    return list_of(selected())


@implements("jsonb_path_exists_tz", context=True)
def path_exists(
    context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb, silent: bool
) -> bool | None:
    """Whether the path selects anything."""
    evaluator = _evaluator(context, value, path, variables)
    try:
        return evaluator.any_item(path.root)
    except QueryError as error:
        if not (silent and error.sqlstate.startswith(SUPPRESSIBLE)):
            raise
    except RecursionError:
        raise _too_deep() from None
    return None


@implements("jsonb_path_exists_opr")
def path_exists_operator(value: Jsonb, path: JsonPath) -> bool | None:
    """value @? path."""
    return path_exists(None, value, path, _NO_VARIABLES, True)


@implements("jsonb_path_match_tz", context=True)
def path_match(
    context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb, silent: bool
) -> bool | None:
    """Return the boolean result of the path's predicate."""
    found = _select(context, value, path, variables, silent)
    if len(found) == 1:
        only = found[0]
        if isinstance(only, bool) or only is None:
            return only
    if silent:
        return None
    raise QueryError("single boolean result is expected", "22038")


@implements("jsonb_path_match_opr")
def path_match_operator(value: Jsonb, path: JsonPath) -> bool | None:
    """value @@ path."""
    return path_match(None, value, path, _NO_VARIABLES, True)


@implements("jsonb_path_query_tz", context=True)
def path_query(
    context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb, silent: bool
) -> Iterator[Jsonb]:
    """The items that a path selects."""
    return map(Jsonb, _select(context, value, path, variables, silent))


@implements("jsonb_path_query_array_tz", context=True)
def path_query_array(
    context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb, silent: bool
) -> Jsonb:
    """The selected items as an array."""
    return Jsonb(_select(context, value, path, variables, silent))


@implements("jsonb_path_query_first_tz", context=True)
def path_query_first(
    context: EvalContext | None, value: Jsonb, path: JsonPath, variables: Jsonb, silent: bool
) -> Jsonb | None:
    """The first selected item."""
    found = _select(context, value, path, variables, silent)
    return Jsonb(found[0]) if found else None


for _name, _function in {
    "exists": path_exists,
    "match": path_match,
    "query": path_query,
    "query_array": path_query_array,
    "query_first": path_query_first,
}.items():
    implements(f"jsonb_path_{_name}")(partial(_function, None))
