"""Formats constants and types as SQL without a catalog.

A type that is not built in gets a generated name that contains its oid. `former.visible_names` later replaces these
with real names.
"""

from __future__ import annotations

from typing import Any

from shardforge.encoding.storedtypes import ENUM_OIDS
from shardforge.sql import pgdata
from shardforge.sql.catalog.extensions import STORED_EXTENSION
from shardforge.sql.catalog.quoting import quote_literal
from shardforge.sql.catalog.typenames import STORED_DOMAIN
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.oids import BOOL, INT4, NUMERIC, REGCLASS, UNKNOWN
from shardforge.sql.types.registry import format_type as plain_format
from shardforge.sql.types.registry import is_array, output_function, type_by_oid


def format_type(oid: int, typmod: int = -1) -> str:
    """A type as SQL. A type that is not built in is written by oid."""
    if oid in pgdata.EXTENSION_OIDS:
        element = type_by_oid(oid).element
        dimensions = f"({typmod})" if typmod >= 0 else ""  # of these types only vector has a modifier
        return f"{STORED_EXTENSION}{element or oid}{dimensions}{'[]' if element else ''}"
    return plain_format(oid, typmod)


def type_or_domain(oid: int, typmod: int, domain: int) -> str:
    """As `format_type`, for a type that may be a domain."""
    if domain % 2:  # a domain's array type has the next oid
        return f"{STORED_DOMAIN}{domain - 1}_{type_by_oid(oid).element}[]"
    return f"{STORED_DOMAIN}{domain}_{oid}" if domain else format_type(oid, typmod)


def quoted_value(value: Any, oid: int) -> str:
    """A constant without the cast to its type."""
    if value is None:
        return "NULL"
    if oid == REGCLASS:
        return f"'{value}'"
    text = output_function(oid, STORED_TEXT)(value)
    return f"{quote_literal(text)}::float8{'[]' * is_array(oid)}" if oid in ENUM_OIDS else quote_literal(text)


def constant_text(value: Any, oid: int, typmod: int) -> str:
    """A constant as SQL, with a cast if the bare literal would have a different type."""
    if value is None:
        return f"NULL::{format_type(oid, typmod)}" if oid != UNKNOWN else "NULL"
    if oid == BOOL:
        return "true" if value else "false"
    if oid == INT4 and value >= 0:
        return str(value)
    if oid == NUMERIC and typmod < 0 and value.is_finite() and not value.is_signed():
        text = output_function(oid, STORED_TEXT)(value)
        if "." in text:
            return text
    text = quoted_value(value, oid)
    return text if oid == UNKNOWN else f"{text}::{format_type(oid, typmod)}"
