"""xml: text that is well-formed. Source: PostgreSQL 15, src/backend/utils/adt/xml.c."""

from __future__ import annotations

import re
from typing import Final
from xml.parsers import expat

from shardforge import copies
from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Receive, TypeSettings, plain
from shardforge.sql.types.encodings import text_receiver, text_sender

_DECLARATION: Final = re.compile(r"<\?xml\s[^>]*\?>")
_STANDALONE: Final = re.compile(r"standalone\s*=\s*[\"'](yes|no)[\"']")


def problem_of(text: str, *, document: bool) -> str:
    """What is wrong with a document, or else with content, which is anything that may stand in one; "" for nothing."""
    declaration = _DECLARATION.match(text)
    inside = text[declaration.end() :] if declaration else text
    if not document and not inside.lstrip().startswith("<!DOCTYPE"):
        inside = copies.enclosed("<content>", [inside], "", "</content>")
    parser = expat.ParserCreate()
    try:
        for piece in copies.slices(inside, copies.PIECE):
            parser.Parse(piece, False)
        parser.Parse("", True)
    except expat.ExpatError as error:
        return expat.ErrorString(error.code)
    return ""


def parse_xml(text: str) -> str:
    """xml_in. The declaration goes, unless it says whether the document stands alone. Raises: 2200N."""
    problem = problem_of(text, document=False)
    if problem:
        raise QueryError("invalid XML content", "2200N", detail=problem)
    declaration = _DECLARATION.match(text)
    if declaration is None:
        return text
    alone = _STANDALONE.search(declaration[0])
    kept = f'<?xml version="1.0" standalone="{alone[1]}"?>' if alone else ""
    return kept + text[declaration.end() :]


def _receiver(settings: TypeSettings) -> Receive:
    read = text_receiver(settings)
    return lambda data: parse_xml(read(data))


CODECS: Final = (Codec(oids.XML, input=plain(parse_xml), output=plain(str), receive=_receiver, send=text_sender),)
