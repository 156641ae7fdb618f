"""Functions that inspect the parser and dictionaries: ts_parse, ts_token_type, ts_lexize, ts_debug, unaccent.

Source: PostgreSQL 15, src/backend/tsearch/wparser.c, src/backend/catalog/system_functions.sql.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.textsearch.parser import tokens
from shardforge.sql.functions.textsearch.words import current, dictionary_of, mappings
from shardforge.sql.types.textsearch_names import PARSER, TOKENS
from shardforge.sql.types.values import Array

_DESCRIPTIONS: Final = {kind: (alias, description) for kind, alias, description in TOKENS}


def _parser_named(name: str) -> int:
    if name.removeprefix("pg_catalog.") != "default":
        raise QueryError(f'text search parser "{name}" does not exist', "42704")
    return PARSER


def _check_parser(oid: int) -> None:
    if oid != PARSER:
        raise QueryError(f"cache lookup failed for text search parser {oid}", "XX000")


@implements("ts_token_type_byid")
def ts_token_type(parser: int) -> Iterator[tuple[int, str, str]]:
    """The token kinds that a parser can produce. Raises: XX000."""
    _check_parser(parser)
    return iter(TOKENS)


@implements("ts_parse_byid")
def ts_parse(parser: int, text: str) -> Iterator[tuple[int, str]]:
    """(kind, text) of the tokens of a text. Raises: XX000."""
    _check_parser(parser)
    return ((token.kind, token.text) for token in tokens(text))


implements("ts_token_type_byname")(lambda name: ts_token_type(_parser_named(name)))
implements("ts_parse_byname")(lambda name, text: ts_parse(_parser_named(name), text))


@implements("ts_lexize", context=True)
def ts_lexize(context: EvalContext, dictionary: int, word: str) -> Array | None:
    """Return a word's lexemes: an empty array for a stop word, or NULL if the dictionary does not know it."""
    found = dictionary_of(context, dictionary)(word)
    return None if found is None else Array(found.lexemes())


@implements("unaccent(regdictionary,text)", context=True)
def unaccent_by(context: EvalContext, dictionary: int, text: str) -> str:
    """Apply a dictionary to a whole text. The text stays as it is when the dictionary has no result."""
    found = dictionary_of(context, dictionary)(text)
    return text if found is None else found.lexeme


_Row = tuple[str, str, str, Array, int | None, Array | None]


@implements("ts_debug(regconfig,text)", context=True)
def ts_debug(context: EvalContext, configuration: int, text: str) -> Iterator[_Row]:
    """Yield each token with its dictionaries, the one that recognized it, and the resulting lexemes."""
    used = mappings(context, configuration)
    for token in tokens(text):
        yield_point()
        dictionaries = used.get(token.kind, ())
        found = [(oid, ts_lexize(context, oid, token.text)) for oid in dictionaries]
        dictionary, lexemes = next((pair for pair in found if pair[1] is not None), found[0] if found else (None, None))
        alias, description = _DESCRIPTIONS[token.kind]
        yield alias, description, token.text, Array(dictionaries), dictionary, lexemes


@implements("ts_debug(text)", context=True)
def ts_debug_by_default(context: EvalContext, text: str) -> Iterator[_Row]:
    """ts_debug with the session's configuration."""
    return ts_debug(context, current(context), text)
