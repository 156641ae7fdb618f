"""The xml type, stored as text that is checked to be well-formed.

Source: PostgreSQL 15, src/backend/utils/adt/xml.c.
"""

from __future__ import annotations

import re
from typing import Any, Final
from xml.parsers import expat

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Input, Receive, TypeSettings, plain
from shardforge.sql.types.encodings import text_receiver, text_sender

_DECLARATION: Final = re.compile(r"<\?xml\s", re.ASCII)
_STANDALONE: Final = re.compile(r"standalone\s*=\s*[\"'](yes|no)[\"']", re.ASCII)
_VERSION: Final = re.compile(r"version\s*=\s*[\"']([0-9.]{1,20})[\"']", re.ASCII)
_SPACE: Final = re.compile(r"\s*+", re.ASCII)
_NEEDS_ESCAPE: Final = re.compile(r"^:|_(?=x)|[^\w.:-]|^[\d.-]")
"""Matches characters that are invalid in an XML name, or that would look like an escape."""
_ESCAPED: Final = re.compile(r"_x([0-9A-F]{4,6})_")
_PIECE: Final = 1 << 17
"""Expat reads this many characters in a few milliseconds."""
_TOKEN_BYTES_MAX: Final = 10_000_000
"""The maximum size of a tag or comment, as in libxml2. Expat rescans an unfinished one with each chunk."""
_KEPT_MAX: Final = 100_000
"""The limit on distinct names and on nesting depth. Expat resizes and frees their tables without yielding."""


def xml_name(identifier: str, *, column: bool) -> str:
    """Escape an identifier as an XML name. For a column, also escape colons and a leading `xml`."""
    name = _NEEDS_ESCAPE.sub(lambda found: f"_x{ord(found[0]):04X}_", identifier)
    if column:
        name = name.replace(":", "_x003A_")
        if name[:3].lower() == "xml":
            name = f"_x{ord(name[0]):04X}_{name[1:]}"
    return name


def sql_name(name: str) -> str:
    """Convert an escaped XML name back to an SQL identifier."""
    return _ESCAPED.sub(lambda found: chr(int(found[1], 16)), name)


def declaration_end(text: str, start: int = 0) -> int:
    """The position after the declaration that begins at `start`; `start` if none does."""
    if _DECLARATION.match(text, start) is None:
        return start
    end = text.find(">", start)
    return end + 1 if end > 0 and text[end - 1] == "?" else start


def _has_doctype(text: str, at: int) -> bool:
    """Whether a DOCTYPE comes next, possibly after comments and processing instructions."""
    while text.startswith(("<!--", "<?"), at := sliced.run_end(_SPACE, text, at)):
        closing = "?>" if text.startswith("<?", at) else "-->"
        end = text.find(closing, at + 2)
        if end < 0:
            return False
        at = end + len(closing)
        yield_point()
    return text.startswith("<!DOCTYPE", at)


def problem_of(text: str, *, document: bool) -> str:
    """The error in an XML document, or in XML content if `document` is false; "" when it is well-formed."""
    start = declaration_end(text)
    is_content = not document and not _has_doctype(text, start)
    parser = expat.ParserCreate()
    try:
        parser.Parse("<content>" * is_content, False)
        if len(text) <= _PIECE:
            parser.Parse(text[start:], False)
        elif problem := _read_in_pieces(parser, text, start):
            return problem
        parser.Parse("</content>" * is_content, True)
    except expat.ExpatError as error:
        return expat.ErrorString(error.code)
    return ""


def _read_in_pieces(parser: expat.XMLParserType, text: str, start: int) -> str:
    """Parse a long text in chunks. Returns a message if it exceeds a limit, or else "". Raises: ExpatError."""
    depth = deepest = bytes_fed = 0

    def opened(_name: str, _attributes: object) -> None:
        nonlocal depth, deepest
        depth += 1
        deepest = max(deepest, depth)

    def closed(_name: str) -> None:
        nonlocal depth
        depth -= 1

    parser.StartElementHandler, parser.EndElementHandler = opened, closed
    for at in range(start, len(text), _PIECE):
        piece = text[at : at + _PIECE]
        parser.Parse(piece, False)
        bytes_fed += len(piece.encode())
        if bytes_fed - parser.CurrentByteIndex > _TOKEN_BYTES_MAX:
            return "a tag or comment is too long"
        if max(deepest, len(parser.intern)) > _KEPT_MAX:
            return "too many distinct names, or elements nested too deeply"
        yield_point()
    return ""


def option_of(settings: TypeSettings, name: str) -> str:
    """Return the session's `xmloption` or `xmlbinary`, or "" (the default) if there is no session."""
    session: Any = settings
    return session.get(name) if hasattr(session, "get") else ""


def parse_xml(text: str, *, document: bool = False) -> str:
    """xml_in. Drops the declaration unless it has a non-default version or `standalone`. Raises: 2200M, 2200N."""
    problem = problem_of(text, document=document)
    if problem:
        kind, state = ("document", "2200M") if document else ("content", "2200N")
        raise QueryError(f"invalid XML {kind}", state, detail=problem)
    end = declaration_end(text)
    if not end:
        return text
    return sliced.enclosed(declaration(*declared(text)), [text[end:]], "", "")


def declared(text: str) -> tuple[str, str]:
    """Return the version and `standalone` of a text's declaration, with "" for any that is absent."""
    end = declaration_end(text)
    version, standalone = _VERSION.search(text, 0, end), _STANDALONE.search(text, 0, end)
    return version[1] if version else "", standalone[1] if standalone else ""


def declaration(version: str, standalone: str) -> str:
    """Build an XML declaration, or return "" if both properties have their defaults."""
    if version in ("", "1.0") and not standalone:
        return ""
    return f'<?xml version="{version or "1.0"}"' + (f' standalone="{standalone}"?>' if standalone else "?>")


def _input(settings: TypeSettings) -> Input:
    return lambda text: parse_xml(text, document=option_of(settings, "xmloption") == "document")


def _receiver(settings: TypeSettings) -> Receive:
    read, parse = text_receiver(settings), _input(settings)
    return lambda data: parse(read(data))


CODECS: Final = (Codec(oids.XML, input=_input, output=plain(str), receive=_receiver, send=text_sender),)
