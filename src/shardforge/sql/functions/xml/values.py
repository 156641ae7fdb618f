"""xml functions that need no document tree, and the conversion of SQL values to XML text.

Source: PostgreSQL 15, src/backend/utils/adt/xml.c.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Sequence
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, frozen
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.aggregates.plain import AggregateImplementation, implements_aggregate
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.json.build import plain_text
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.registry import is_array, type_by_oid
from shardforge.sql.types.xml import declaration, declaration_end, declared, option_of, parse_xml, problem_of

_DATETIME_TYPES: Final = frozenset({oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ})
_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", "\r": "&#x0d;"})
_IN_TEXT_NODES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\r": "&#13;"})
_IN_ATTRIBUTES: Final = str.maketrans(
    {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\n": "&#10;", "\r": "&#13;", "\t": "&#9;"}
)


def escaped(text: str) -> str:
    """Escape text for use as XML content."""
    return sliced.translated(text, _ESCAPES)


@implements("xmltext")
def xmltext(text: str) -> str:
    """A text node."""
    return sliced.translated(text, _IN_TEXT_NODES)


def attribute(name: str, text: str) -> str:
    """An attribute of an element."""
    return sliced.enclosed(f' {name}="', [sliced.translated(text, _IN_ATTRIBUTES)], "", '"')


def element_text(name: str, attributes: Sequence[str], content: Sequence[str]) -> str:
    """Build an element from content that is already XML."""
    rest = (">", *content, f"</{name}>") if content else ("/>",)
    return sliced.enclosed(f"<{name}", (*attributes, *rest), "", "")


def joined(parts: Sequence[str]) -> str:
    """Concatenate XML values under one declaration, which keeps the properties that all of them agree on."""
    versions, standalone = map(set, zip(*map(declared, parts), strict=True))
    first = declaration(versions.pop() if len(versions) == 1 else "", "" if "" in standalone else min(standalone))
    return sliced.enclosed(first, list(map(_without_declaration, parts)), "", "")


def with_declaration(text: str, version: str, standalone: str | None) -> str:
    """XMLROOT: replace a value's declaration. The existing `standalone` is kept if `standalone` is None."""
    first = declaration(version, declared(text)[1] if standalone is None else standalone)
    return _concat(first, text[declaration_end(text) :])


def _without_declaration(text: str) -> str:
    start = text.find("<?xml")
    while start >= 0:
        if (end := declaration_end(text, start)) > start:
            return _concat(text[:start], text[end:])
        yield_point()
        start = text.find("<?xml", start + 1)
    return text


def _concat(left: str, right: str) -> str:
    return sliced.enclosed("", (left, right), "", "")


def text_writer(oid: int, *, escape: bool) -> Callable[[TypeSettings, Any], str]:
    """Return a function that writes values of a type as XML text. Raises: 22008 for infinite dates and timestamps."""
    if is_array(oid):
        write = text_writer(type_by_oid(oid).element, escape=escape)
        return lambda settings, value: sliced.enclosed(
            "",
            frozen(f"<element>{write(settings, item)}</element>" for item in each(value.elements) if item is not None),
            "",
            "",
        )
    plain = plain_text(oid)
    if oid == oids.BOOL:
        return lambda settings, value: "true" if value else "false"
    if oid == oids.BYTEA:
        return lambda settings, value: sliced.grown(
            chunk.hex().upper() if option_of(settings, "xmlbinary") == "hex" else b64encode(chunk).decode()
            for chunk in sliced.slices(value, 3 * sliced.SMALL)
        )

    def text(settings: TypeSettings, value: Any) -> str:
        found = plain(settings, value)
        if oid in _DATETIME_TYPES and found.endswith("infinity"):
            what = "date" if oid == oids.DATE else "timestamp"
            detail = f"XML does not support infinite {what} values."
            raise QueryError(f"{what} out of range", "22008", detail=detail)
        return escaped(found) if escape else found

    return text


@implements_aggregate("xmlagg")
def _xmlagg(arg_types: tuple[int, ...], result_type: int) -> AggregateImplementation:
    del arg_types, result_type
    return AggregateImplementation(Pile, _added, lambda parts: sliced.enclosed("", parts, "", "") if parts else None)


def _added(parts: list[str], part: str) -> list[str]:
    parts.append(part)
    return parts


def _wants_document(context: EvalContext) -> bool:
    return option_of(context.settings, "xmloption") == "document"


implements("texttoxml", context=True)(lambda context, text: parse_xml(text, document=_wants_document(context)))
implements("xml_is_well_formed", context=True)(
    lambda context, text: not problem_of(text, document=_wants_document(context))
)
implements("xmltotext")(str)


@implements("xmlcomment")
def xmlcomment(text: str) -> str:
    """A comment. Raises: 2200S."""
    if text.find("--") >= 0 or text.endswith("-"):
        raise QueryError("invalid XML comment", "2200S")
    return sliced.enclosed("<!--", [text], "", "-->")


@implements("xmlconcat2")
def xmlconcat2(left: str | None, right: str | None) -> str | None:
    """Concatenate two XML values, skipping NULL."""
    return left if right is None else right if left is None else _concat(left, right)


@implements("xml_is_well_formed_content")
def xml_is_well_formed_content(text: str) -> bool:
    """Whether a text is well-formed element content or a well-formed document."""
    return not problem_of(text, document=False)


@implements("xml_is_well_formed_document")
def xml_is_well_formed_document(text: str) -> bool:
    """Whether a text is a well-formed document."""
    return not problem_of(text, document=True)
