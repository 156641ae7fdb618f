"""Parses an XML document into XPath nodes, and implements the XPath axes.

A node is identified by its index in document order, and an element's attributes directly follow it. A subtree is
therefore a range of indexes, and a large document is a few arrays that the garbage collector does not have to traverse.

No external resources are read: expat loads neither DTDs nor external entities. It also limits entity expansion.

Source: XML Path Language 1.0, sections 2.2 and 5; Namespaces in XML 1.0.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from itertools import chain
from typing import Final, NamedTuple
from xml.parsers import expat

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, frozen
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.types.xml import declaration_end

ROOT: Final = 0
XML_NAMESPACE: Final = "http://www.w3.org/XML/1998/namespace"
_NODES_MAX: Final = 5_000_000
_DEPTH_MAX: Final = 300
"""The maximum nesting depth, which keeps walks to the root short. PostgreSQL's limit is slightly lower."""
_URI: Final = re.compile(r"[A-Za-z0-9._~:/?#\[\]@!$&'()*+,;=%-]*")


class Kind(IntEnum):
    """The type of a node. A CDATA section is a separate text node, as in PostgreSQL."""

    ROOT = 0
    ELEMENT = 1
    ATTRIBUTE = 2
    NAMESPACE = 3
    TEXT = 4
    CDATA = 5
    COMMENT = 6
    INSTRUCTION = 7


TEXTS: Final = (Kind.TEXT, Kind.CDATA)
_NON_CHILD_KINDS: Final = (Kind.ATTRIBUTE, Kind.NAMESPACE)
"""Node kinds that have a parent but are not among its children."""


class Name(NamedTuple):
    """The name of a node. Absent parts are empty strings."""

    prefix: str = ""
    local: str = ""
    uri: str = ""

    @property
    def written(self) -> str:
        """The qualified name, as written in a tag."""
        return f"{self.prefix}:{self.local}" if self.prefix else self.local


_NAMELESS: Final = Name()


class Document:
    """The nodes of one document. `ends` holds, for each node, the index after its last descendant."""

    def __init__(self) -> None:
        self.kinds = array("b")
        self.parents = array("i")
        self.ends = array("i")
        self.names: list[Name] = Pile()
        self.values: list[str] = Pile()
        self.declarations: dict[int, dict[str, str]] = {}
        """The namespace declarations of each element, by prefix."""
        self.ids: dict[str, int] = {}
        """Maps ID values to elements, for xml:id and the attributes that the DOCTYPE declares as ID."""
        self._namespaces: dict[int, list[int]] = {}
        self.add(Kind.ROOT, ROOT)

    def add(self, kind: Kind, parent: int, name: Name = _NAMELESS, value: str = "") -> int:
        """Append a node. Raises: 54000."""
        node = len(self.kinds)
        if not node % ROWS:
            yield_point()
        if node >= _NODES_MAX:
            raise QueryError(f"XML document has more than {_NODES_MAX} nodes", "54000")
        self.kinds.append(kind)
        self.parents.append(parent)
        self.ends.append(node + 1)
        self.names.append(name)
        self.values.append(value)
        return node

    def text(self, node: int) -> str:
        """The string-value of a node."""
        if self.kinds[node] not in (Kind.ROOT, Kind.ELEMENT):
            return self.values[node]
        texts = frozen(self.values[inner] for inner in self.descendants(node) if self.kinds[inner] in TEXTS)
        return sliced.enclosed("", texts, "", "")

    def attributes(self, node: int) -> Iterator[int]:
        """The attributes of an element."""
        for inner in range(node + 1, self.ends[node]):
            if self.kinds[inner] != Kind.ATTRIBUTE:
                return
            yield inner

    def children(self, node: int) -> Iterator[int]:
        """The children of a node."""
        return self._siblings_from(node + 1, self.ends[node])

    def descendants(self, node: int) -> Iterator[int]:
        """The descendants of a node."""
        return self._without_attributes(range(node + 1, self.ends[node]))

    def ancestors(self, node: int) -> Iterator[int]:
        """The ancestors of a node, nearest first."""
        while node != ROOT:
            node = self.parents[node]
            yield node

    def following_siblings(self, node: int) -> Iterable[int]:
        """The later children of a node's parent."""
        if self.kinds[node] in _NON_CHILD_KINDS:
            return ()
        return self._siblings_from(self.ends[node], self.ends[self.parents[node]])

    def preceding_siblings(self, node: int) -> Iterator[int]:
        """The earlier children of a node's parent, the nearest first."""
        parent = self.parents[node]
        while self.kinds[node] not in _NON_CHILD_KINDS and node - 1 > parent:
            yield_point()
            node -= 1
            while self.parents[node] != parent:
                node = self.parents[node]
            if self.kinds[node] != Kind.ATTRIBUTE:
                yield node

    def following(self, node: int) -> Iterator[int]:
        """The nodes that start after a node ends. An attribute is treated as its element, as in PostgreSQL."""
        return self._without_attributes(range(self.ends[self._in_tree(node)], self.ends[ROOT]))

    def preceding(self, node: int) -> Iterator[int]:
        """The nodes that end before a node starts, nearest first."""
        start = self._in_tree(node)
        return (one for one in self._without_attributes(range(start - 1, ROOT, -1)) if self.ends[one] <= start)

    def namespaces(self, node: int) -> list[int]:
        """The namespaces in scope at an element. Few paths use them, so their nodes are created on demand."""
        if self.kinds[node] == Kind.ELEMENT and node not in self._namespaces:
            uris = {"xml": XML_NAMESPACE}
            for element in reversed([node, *self.ancestors(node)]):
                uris |= self.declarations.get(element, {})
            self._namespaces[node] = [
                self.add(Kind.NAMESPACE, node, Name(local=prefix), uri) for prefix, uri in uris.items() if uri
            ]
        return self._namespaces.get(node, [])

    def _in_tree(self, node: int) -> int:
        return self.parents[node] if self.kinds[node] in _NON_CHILD_KINDS else node

    def _without_attributes(self, nodes: range) -> Iterator[int]:
        return (node for node in each(nodes) if self.kinds[node] != Kind.ATTRIBUTE)

    def _siblings_from(self, node: int, end: int) -> Iterator[int]:
        while node < end:
            yield_point()
            if self.kinds[node] != Kind.ATTRIBUTE:
                yield node
            node = self.ends[node]


AXES: Final[dict[str, Callable[[Document, int], Iterable[int]]]] = {
    "ancestor": Document.ancestors,
    "ancestor-or-self": lambda document, node: (node, *document.ancestors(node)),
    "attribute": Document.attributes,
    "child": Document.children,
    "descendant": Document.descendants,
    "descendant-or-self": lambda document, node: chain((node,), document.descendants(node)),
    "following": Document.following,
    "following-sibling": Document.following_siblings,
    "namespace": Document.namespaces,
    "parent": lambda document, node: () if node == ROOT else (document.parents[node],),
    "preceding": Document.preceding,
    "preceding-sibling": Document.preceding_siblings,
    "self": lambda document, node: (node,),
}
"""Each axis yields its nodes in the order in which predicates number them."""


def read_document(text: str) -> Document:
    """Parse an xml value. Raises: 2200M unless it is a document with valid namespaces, 54000."""
    reader = _Reader()
    parser = expat.ParserCreate()
    parser.buffer_text = parser.specified_attributes = True
    parser.StartElementHandler, parser.EndElementHandler = reader.open, reader.close
    parser.CharacterDataHandler = reader.characters
    parser.StartCdataSectionHandler, parser.EndCdataSectionHandler = reader.end_text, reader.end_section
    parser.CommentHandler, parser.ProcessingInstructionHandler = reader.comment, reader.instruction
    parser.StartDoctypeDeclHandler, parser.EndDoctypeDeclHandler = reader.begin_doctype, reader.end_doctype
    parser.AttlistDeclHandler = reader.declare_attribute
    try:
        for at in range(declaration_end(text), len(text), sliced.SMALL):
            parser.Parse(text[at : at + sliced.SMALL], False)
            yield_point()
        parser.Parse("", True)
    except expat.ExpatError as error:
        raise _parse_error(f"line {error.lineno}: {expat.ErrorString(error.code)}") from None
    document = reader.document
    document.ends[ROOT] = len(document.kinds)
    return document


def _parse_error(detail: str) -> QueryError:
    return QueryError("could not parse XML document", "2200M", detail=detail)


class _Reader:
    """Handles expat's events. It resolves namespace prefixes itself, because expat would not validate URIs."""

    def __init__(self) -> None:
        self.document = Document()
        self._open = [ROOT]
        self._pieces: list[str] = []
        self._names: dict[tuple[str, str], Name] = {}
        """Interns names, so that nodes with the same name share one object."""
        self._id_attributes: set[tuple[str, str]] = set()
        self._in_doctype = False

    def open(self, tag: str, attributes: dict[str, str]) -> None:
        self.end_text()
        if len(self._open) > _DEPTH_MAX:
            raise _parse_error(f"The document has more than {_DEPTH_MAX} levels.")
        document = self.document
        element = document.add(Kind.ELEMENT, self._open[-1])
        self._open.append(element)
        plain = []
        for name, value in each(attributes.items()):
            if name == "xmlns" or name.startswith("xmlns:"):
                self._declare(element, name, value)
            else:
                plain.append((name, value))
        document.names[element] = self._name(tag, has_default=True)
        for name, value in plain:
            document.add(Kind.ATTRIBUTE, element, self._name(name, has_default=False), value)
            if name == "xml:id" or (tag, name) in self._id_attributes:
                document.ids.setdefault(value, element)

    def _declare(self, element: int, attribute: str, uri: str) -> None:
        prefix = attribute.partition(":")[2]
        if prefix and not uri:
            raise _parse_error(f"{attribute}: Empty XML namespace is not allowed")
        if _URI.fullmatch(uri) is None:
            raise _parse_error(f"{attribute}: '{uri}' is not a valid URI")
        if prefix != "xml":
            self.document.declarations.setdefault(element, {})[prefix] = uri

    def _name(self, written: str, *, has_default: bool) -> Name:
        prefix, _, local = written.rpartition(":")
        uri = self._uri(prefix) if prefix or has_default else ""
        if prefix and not uri:
            raise _parse_error(f"Namespace prefix {prefix} on {local} is not defined")
        if (written, uri) not in self._names:
            self._names[written, uri] = Name(prefix, local, uri)
        return self._names[written, uri]

    def _uri(self, prefix: str) -> str:
        if declarations := self.document.declarations:
            for element in reversed(self._open):
                if prefix in declarations.get(element, ()):
                    return declarations[element][prefix]
        return XML_NAMESPACE if prefix == "xml" else ""

    def close(self, _tag: str) -> None:
        self.end_text()
        self.document.ends[self._open.pop()] = len(self.document.kinds)

    def characters(self, text: str) -> None:
        self._pieces.append(text)
        yield_point()

    def _taken(self) -> str:
        pieces, self._pieces = self._pieces, []
        return sliced.enclosed("", pieces, "", "")

    def end_text(self) -> None:
        if self._pieces:
            self.document.add(Kind.TEXT, self._open[-1], value=self._taken())

    def end_section(self) -> None:
        """End a CDATA section. Adjacent sections are merged, because `]]>` can only be written across two."""
        document, parent = self.document, self._open[-1]
        if document.kinds[-1] == Kind.CDATA and document.parents[-1] == parent:
            document.values[-1] += self._taken()
        else:
            document.add(Kind.CDATA, parent, value=self._taken())

    def comment(self, text: str) -> None:
        self._add_remark(Kind.COMMENT, _NAMELESS, text)

    def instruction(self, target: str, text: str) -> None:
        self._add_remark(Kind.INSTRUCTION, Name(local=target), text)

    def _add_remark(self, kind: Kind, name: Name, text: str) -> None:
        if not self._in_doctype:
            self.end_text()
            self.document.add(kind, self._open[-1], name, text)

    def begin_doctype(self, *_parts: object) -> None:
        self._in_doctype = True

    def end_doctype(self) -> None:
        self._in_doctype = False

    def declare_attribute(self, element: str, name: str, kind: str, *_default: object) -> None:
        if kind == "ID":
            self._id_attributes.add((element, name))
