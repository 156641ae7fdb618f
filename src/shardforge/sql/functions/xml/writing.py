"""Serializes the nodes of a document as xml values, in the same format as PostgreSQL."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.xml.document import ROOT, Document, Kind
from shardforge.sql.functions.xml.values import attribute, escaped

_IN_ELEMENTS: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", "\r": "&#13;"})
_NOT_ASCII: Final = re.compile(r"[^\x00-\x7f]")


def node_text(document: Document, node: int) -> str:
    """Serialize a node as self-contained XML. An attribute is serialized as its value."""
    if node == ROOT:
        return sliced.grown(piece for child in document.children(ROOT) for piece in (node_text(document, child), "\n"))
    if document.kinds[node] in (Kind.TEXT, Kind.ATTRIBUTE, Kind.NAMESPACE):
        return escaped(document.values[node])
    return sliced.grown(_pieces(document, node))


def _pieces(document: Document, top: int) -> Iterator[str]:
    unclosed: list[int] = []
    for node in each(range(top, document.ends[top])):
        kind, name, value = document.kinds[node], document.names[node], document.values[node]
        if kind == Kind.ELEMENT:
            yield from _start_tag(document, node, _inherited(document, top) if node == top else {})
            is_empty = next(document.children(node), None) is None
            yield "/>" if is_empty else ">"
            if not is_empty:
                unclosed.append(node)
        elif kind == Kind.TEXT:
            yield sliced.translated(value, _IN_ELEMENTS)
        elif kind == Kind.CDATA:
            yield from ("<![CDATA[", sliced.replaced(value, "]]>", "]]]]><![CDATA[>"), "]]>")
        elif kind == Kind.COMMENT:
            yield from ("<!--", value, "-->")
        elif kind == Kind.INSTRUCTION:
            yield from ("<?", name.local, " " if value else "", value, "?>")
        while unclosed and document.ends[unclosed[-1]] == node + 1:
            yield f"</{document.names[unclosed.pop()].written}>"


def _start_tag(document: Document, element: int, inherited: dict[str, str]) -> Iterator[str]:
    yield f"<{document.names[element].written}"
    for prefix, uri in each((document.declarations.get(element, {}) | inherited).items()):
        yield attribute(f"xmlns:{prefix}" if prefix else "xmlns", uri)
    for node in document.attributes(element):
        yield from (" ", document.names[node].written)
        yield sliced.changed(attribute("", document.values[node])[1:], _as_ascii)


def _as_ascii(text: str) -> str:
    return _NOT_ASCII.sub(lambda found: f"&#x{ord(found[0]):X};", text)


def _inherited(document: Document, top: int) -> dict[str, str]:
    """Return the namespaces that names within an element use and that its ancestors declare."""
    found: dict[str, str] = {}
    for node in each(range(top, document.ends[top])):
        prefix, _, uri = document.names[node]
        if uri and prefix != "xml" and prefix not in found:
            way = (one for one in (node, *document.ancestors(node)) if prefix in document.declarations.get(one, ()))
            if next(way) < top:
                found[prefix] = uri
    return found
