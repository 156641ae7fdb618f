"""The text and binary forms of json and jsonb, and the construction of jsonb's canonical tree.

json is validated and stored verbatim. jsonb is a tree in which object keys are sorted by length and then by bytes, and
the last duplicate key wins. Its numbers are Decimals that keep their scale (1e5 is 100000, as for numeric), and \\u0000
is rejected. `parse_tree` builds trees and `tree_text.format_tree` formats them. A tree in a Jsonb is never modified.

Source: PostgreSQL 15, section 8.14.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from decimal import Context, Decimal, InvalidOperation
from functools import lru_cache
from itertools import groupby
from operator import itemgetter
from typing import Any

from shardforge.encoding.json_texts import json_string
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import in_order
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Receive, Send, TypeSettings, bad_binary, plain
from shardforge.sql.types.encodings import text_receiver, text_sender
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.jsonpath import format_path, parse_path
from shardforge.sql.types.json.long_trees import MANY, LongList, json_key_order, like, object_of
from shardforge.sql.types.json.outline import may_have_unsafe_escape
from shardforge.sql.types.json.text import Node, scan, too_deep, unsupported_escape
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.json.windows import decoded
from shardforge.sql.types.long_numbers import shortened

_MAX_INTEGER_DIGITS = 131_072
_MAX_SCALE = 16_383
_WIDE = Context(prec=_MAX_INTEGER_DIGITS + _MAX_SCALE)


def json_number(text: str) -> Decimal:
    """Parse a JSON number as numeric does: apply the exponent, keep the written scale, and drop a zero's sign."""
    try:
        value = Decimal(text)
    except InvalidOperation:  # an exponent of more than 18 digits
        raise QueryError("value overflows numeric format", "22003") from None
    if "e" in text or "E" in text or len(text) > _MAX_INTEGER_DIGITS:
        exponent = value.as_tuple().exponent
        assert isinstance(exponent, int), "JSON has no NaN"
        too_fine = len(text) > _MAX_INTEGER_DIGITS and -exponent > _MAX_SCALE
        if too_fine or (value and value.adjusted() >= _MAX_INTEGER_DIGITS):
            raise QueryError("value overflows numeric format", "22003")
        if -exponent > _MAX_SCALE:
            value = value.quantize(Decimal((0, (1,), -_MAX_SCALE)), context=_WIDE)
        elif exponent > 0:
            value = value.quantize(Decimal(1), context=_WIDE) if value else Decimal(0)
    return value or value.copy_abs()


def _refuse_constant(name: str) -> None:
    raise ValueError(name)


def ordered_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build an object in canonical key order. If a key is duplicated, the last value wins."""
    if len(pairs) > MANY or type(pairs) is LongList:
        ordered = in_order(pairs, lambda pair: json_key_order(pair[0]))
        return object_of(LongList(deque(equal, 1)[0] for _, equal in groupby(ordered, itemgetter(0))))
    found = dict(pairs)
    if len(found) > 1:
        keys = sorted(sorted(found), key=len) if all(map(str.isascii, found)) else sorted(found, key=json_key_order)
        return {key: found[key] for key in keys}
    return found


_TREES = json.JSONDecoder(
    object_pairs_hook=ordered_object,
    parse_float=json_number,
    parse_int=json_number,
    parse_constant=_refuse_constant,
)


def _nothing(_: object) -> None:
    """Discard a value that is parsed only to validate it."""


_VALIDATION = json.JSONDecoder(
    object_pairs_hook=_nothing,
    parse_float=_nothing,
    parse_int=_nothing,
    parse_constant=_refuse_constant,
)


def parse_tree(text: str) -> JsonTree:
    """Parse JSON text into a canonical tree."""
    if not may_have_unsafe_escape(text):
        try:
            tree: JsonTree = decoded(_TREES, text)
        except RecursionError:
            raise too_deep() from None
        except ValueError:
            return tree_of(scan(text, strict=True), text)
        return tree
    return tree_of(scan(text, strict=True), text)


def tree_of(node: Node, text: str) -> JsonTree:
    """The canonical tree of a scanned value."""
    if node.kind == "string":
        if "\0" in node.text:
            raise unsupported_escape()
        return node.text
    if node.kind == "number":
        return json_number(shortened(text[node.start : node.end]))
    if node.kind == "boolean":
        return text[node.start] == "t"
    if node.kind == "array":
        return like(node.items, (tree_of(item, text) for item in node.items))
    if node.kind == "object":
        return ordered_object(like(node.fields, ((name, tree_of(item, text)) for name, item in node.fields)))
    return None


def parse_jsonb(text: str) -> Jsonb:
    """Parse jsonb input."""
    return Jsonb(parse_tree(text))


def parse_json(text: str) -> str:
    """Validate json input, and return it unchanged."""
    try:
        decoded(_VALIDATION, text)
    except RecursionError:
        raise too_deep() from None
    except ValueError:
        scan(text)
    return text


quote = json_string


def _json_receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)
    return lambda data: parse_json(read(data))


def _versioned_receiver(name: str, parse: Callable[[str], Any]) -> Callable[[TypeSettings], Receive]:
    """The receiver for a binary form that is the version byte 1 followed by the text."""

    def receiver(settings: TypeSettings) -> Receive:
        read = text_receiver(settings)

        def receive(data: bytes) -> Any:
            if data[:1] != b"\x01":
                raise bad_binary(f"unsupported {name} version number {data[0] if data else 0}")
            return parse(read(data[1:]))

        return receive

    return receiver


def _versioned_sender(write: Callable[[Any], str]) -> Callable[[TypeSettings], Send]:
    def sender(settings: TypeSettings) -> Send:
        bytes_of = text_sender(settings)
        return lambda value: sliced.joined((b"\x01", bytes_of(write(value))))

    return sender


_parse_path_lru: Callable[[str], Any] = lru_cache(maxsize=512)(parse_path)


def _cached_path(text: str) -> Any:
    return _parse_path_lru(text) if len(text) <= sliced.SMALL else parse_path(text)


CODECS: tuple[Codec, ...] = (
    Codec(
        oids.JSON,
        input=plain(parse_json),
        output=plain(str),
        receive=_json_receiver,
        send=text_sender,
    ),
    Codec(
        oids.JSONB,
        input=plain(parse_jsonb),
        output=plain(Jsonb.text),
        receive=_versioned_receiver("jsonb", parse_jsonb),
        send=_versioned_sender(Jsonb.text),
        sort_key=Jsonb.sort_key,
    ),
    Codec(
        oids.JSONPATH,
        input=plain(_cached_path),
        output=plain(format_path),
        receive=_versioned_receiver("jsonpath", parse_path),
        send=_versioned_sender(format_path),
    ),
)
