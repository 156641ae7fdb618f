"""xpath(), xpath_exists(), XMLEXISTS, and the text values of XMLTABLE's columns.

Source: PostgreSQL 15, sections 9.15.2 and 9.15.3.
"""

from __future__ import annotations

from collections.abc import Iterable

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.xml.document import ROOT, Document, read_document
from shardforge.sql.functions.xml.path import Evaluator
from shardforge.sql.functions.xml.path_syntax import parse_path
from shardforge.sql.functions.xml.path_values import Value, as_string
from shardforge.sql.functions.xml.values import escaped
from shardforge.sql.functions.xml.writing import node_text
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import output_function
from shardforge.sql.types.values import Array


@implements("xpath", "xpath(text,xml)")
def xpath(path: str, text: str, namespaces: Array | None = None) -> Array:
    """Return the nodes that a path selects, or a one-element array if its result is a scalar."""
    document, value = _evaluated(path, text, namespaces)
    if isinstance(value, list):
        return Array(node_text(document, node) for node in each(value))
    if isinstance(value, float):
        return Array((output_function(oids.FLOAT8, STORED_TEXT)(value),))
    return Array((escaped(as_string(document, value)),))


@implements("xpath_exists", "xpath_exists(text,xml)", "xmlexists")
def xpath_exists(path: str, text: str, namespaces: Array | None = None) -> bool:
    """Whether a path evaluates to anything other than an empty node-set."""
    return _evaluated(path, text, namespaces)[1] != []


def _evaluated(path: str, text: str, namespaces: Array | None) -> tuple[Document, Value]:
    if namespaces and namespaces.dims[1:] != (2,):
        detail = "The array must be two-dimensional with length of the second axis equal to 2."
        raise QueryError("invalid array for XML namespace mapping", "22000", detail=detail)
    if not path:
        raise QueryError("empty XPath expression", "22000")
    document = read_document(text)
    items = iter(each(namespaces.elements) if namespaces else ())
    evaluator = Evaluator(document, _by_prefix(zip(items, items, strict=True)))
    return document, evaluator.at(ROOT, parse_path(path, "10608"))


def _by_prefix(pairs: Iterable[tuple[str | None, str | None]]) -> dict[str, str]:
    uris = {}
    for prefix, uri in pairs:
        if prefix is None or uri is None:
            raise QueryError("neither namespace name nor URI may be null", "22004")
        if not prefix:
            raise QueryError(f'could not register XML namespace with name "" and URI "{uri}"', "22023")
        uris[prefix] = uri
    return uris


def column_text(document: Document, value: Value, *, is_xml: bool, is_number: bool) -> str | None:
    """Return the text to pass to an XMLTABLE column's input function, or None for no nodes. Raises: 21000."""
    if not isinstance(value, list):
        text = as_string(document, float(value) if is_number and isinstance(value, bool) else value)
        return escaped(text) if is_xml else text
    if not value:
        return None
    if is_xml:
        return sliced.grown(node_text(document, node) for node in each(value))
    if len(value) > 1:
        raise QueryError("more than one value returned by column XPath expression", "21000")
    return document.text(value[0])
