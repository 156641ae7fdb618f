"""Functions that test whether input is valid for a type, instead of raising an error.

Source: PostgreSQL 18, sections 9.16 and 9.27.7.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.record import populating
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Record

BROKEN_DOMAIN: Final = ("23502", "23514")
_BAD_INPUT: Final = ("22", "3F000", "426", "427", "42883", "42P01", "54000", *BROKEN_DOMAIN)
"""SQLSTATE prefixes that indicate bad input. Those in class 42 come from types such as jsonpath and regclass."""
_ERROR_FIELDS: Final = ("message", "detail", "hint", "sql_error_code")


def is_bad_input(error: QueryError) -> bool:
    """Whether an error was caused by the input value, as opposed to a timeout, for example."""
    return error.sqlstate.startswith(_BAD_INPUT)


@implements("pg_input_is_valid", context=True)
def pg_input_is_valid(context: EvalContext, text: str, type_name: str) -> bool:
    """Whether a text is valid input for the type."""
    return context.catalog.named_type(type_name).refusal(context, text) is None


@implements("pg_input_error_info", context=True)
def pg_input_error_info(context: EvalContext, text: str, type_name: str) -> Record:
    """Return the error that parsing the text would raise. All fields are NULL if it is valid."""
    error = context.catalog.named_type(type_name).refusal(context, text)
    fields = (None,) * 4 if error is None else (error.message, error.detail or None, error.hint or None, error.sqlstate)
    return Record(fields, (oids.TEXT,) * 4, _ERROR_FIELDS)


@implements("jsonb_populate_record_valid", context=True, typed=True)
def jsonb_populate_record_valid(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool | None]:
    """Whether jsonb_populate_record would succeed."""
    populate = populating("jsonb_populate_record")(arg_types, arg_types[0])

    def is_valid(*args: Any) -> bool | None:
        try:
            return None if populate(*args) is None else True
        except QueryError as error:
            if not is_bad_input(error):
                raise
            return False

    return is_valid
