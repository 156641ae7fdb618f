"""Converts text to lexemes under a configuration: tokenizes it, then applies each token's dictionaries.

For speed, `words` splits a short text at spaces into *pieces*, and caches the result for each piece.

Source: PostgreSQL 15, src/backend/tsearch/ts_parse.c (parsetext).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import cache, lru_cache
from itertools import count
from typing import Final

from shardforge.encoding.letters import ascii_lower, lower_keeping_dotted_i
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.textsearch.dictionaries import (
    Dictionaries,
    Dictionary,
    Found,
    cached_lookup,
    dictionaries,
    dictionary,
)
from shardforge.sql.functions.textsearch.parser import ASCII_WORD, BLANK, Token, tokens, tokens_under_c
from shardforge.sql.types.base import revision_of
from shardforge.sql.types.textsearch import LEXEME_BYTES_MAX
from shardforge.sql.types.textsearch_names import (
    CONFIGURATIONS,
    DICTIONARIES,
    configuration_named,
    definition_of,
    mappings_of,
    name_of,
)

_FOLDS_DOTTED_I: Final = 7
"""The first revision in which U+0130 is folded to i.

A database's revision is the cluster version whose results it reproduces.
"""
_BYTES_OF_CHARACTER_MAX: Final = 4
_PIECE: Final = re.compile(" ?[^ ]++")
"""Matches a piece. It includes the preceding space, because a dot or tilde after a space does not start a path."""
_CACHED_LENGTH_MAX: Final = 40
"""The maximum length of a piece whose words are cached."""
_CONFIGURATIONS: Final = frozenset(CONFIGURATIONS.values())
_DICTIONARIES: Final = frozenset(DICTIONARIES.values())


class Configuration(dict[int, Dictionaries]):
    """Maps token kinds to dictionaries. Tokens of other kinds are ignored.

    It is compared and hashed by identity, so that it can be used as a cache key.
    """

    __hash__ = object.__hash__  # type: ignore[assignment]
    __eq__ = object.__eq__
    __ne__ = object.__ne__

    def tokens(self, text: str) -> Iterator[Token]:
        """Tokenize a text with this configuration's parser."""
        return tokens(text)


class _UnderC(Configuration):
    def tokens(self, text: str) -> Iterator[Token]:
        return tokens_under_c(text)


@cache
def _built_in(oid: int) -> Configuration:
    used = mappings_of(name_of(oid))
    return Configuration({kind: dictionaries((definition_of(name_of(dictionary)),)) for kind, dictionary in used})


def configuration(context: EvalContext, oid: int) -> Configuration:
    """Look up a configuration by oid. Raises: XX000."""
    found = _built_in(oid) if oid in _CONFIGURATIONS else context.catalog.search_configuration(oid)
    if found is None:
        raise QueryError(f"cache lookup failed for text search configuration {oid}", "XX000")
    return found if revision_of(context.settings) >= _FOLDS_DOTTED_I else _keeping_dotted_i(found)


@lru_cache(maxsize=256)
def _keeping_dotted_i(config: Configuration) -> Configuration:
    """Return a variant that gives the results of release 0.6.0, for a database that 0.6.0 nodes may still write."""
    return Configuration({kind: dictionaries(one.definitions, lower_keeping_dotted_i) for kind, one in config.items()})


@lru_cache(maxsize=256)
def under_c(config: Configuration) -> Configuration:
    """Return a variant for LC_CTYPE C, which folds the case of ASCII letters only. Raises: 0A000."""
    for template, _, _ in (definition for one in config.values() for definition in one.definitions):
        if template in ("ispell", "synonym"):  # their files are read with Unicode case folding
            hint = "Create the database with LC_CTYPE 'C.UTF-8', which has the same sort order."
            raise unsupported(f"text search template {template} in a database with LC_CTYPE C", hint=hint)
    return _UnderC({kind: dictionaries(one.definitions, ascii_lower) for kind, one in config.items()})


def dictionary_of(context: EvalContext, oid: int) -> Dictionary:
    """Look up a dictionary by oid. Raises: XX000."""
    if oid in _DICTIONARIES:
        return dictionary(definition_of(name_of(oid)))
    found = context.catalog.search_dictionary(oid)
    if found is None:
        raise QueryError(f"cache lookup failed for text search dictionary {oid}", "XX000")
    return found


def mappings(context: EvalContext, oid: int) -> Mapping[int, tuple[int, ...]]:
    """Return the dictionary oids for each token kind of a configuration."""
    if oid in _CONFIGURATIONS:
        return {kind: (used,) for kind, used in mappings_of(name_of(oid))}
    return context.catalog.search_mappings(oid)


def current(context: EvalContext) -> int:
    """The oid of the session's default_text_search_config. Raises: 42704."""
    name = context.settings.show("default_text_search_config")
    if name.removeprefix("pg_catalog.") in CONFIGURATIONS and name.startswith("pg_catalog."):
        return configuration_named(name)
    return context.catalog.regconfig_in(name)


def words(known: Configuration, text: str) -> Iterator[tuple[Found, int]]:
    """Yield the dictionary result and the position of each word. Stop words also occupy a position."""
    if len(text) > sliced.SMALL or "<" in text or BLANK in known:
        return zip(_found_in(known, text), count(1))
    # Only tags and blanks can span a space. Each piece therefore tokenizes the same in any context and can be cached,
    # and most pieces recur.
    found = (
        word
        for piece in each(_PIECE.findall(text))
        for word in (_cached_piece_words(known, piece) if len(piece) <= _CACHED_LENGTH_MAX else _found_in(known, piece))
    )
    return zip(found, count(1))


@lru_cache(maxsize=1 << 15)
def _cached_piece_words(known: Configuration, piece: str) -> tuple[Found, ...]:
    """Return the cached words of a short piece. Most pieces are one plain word, which bypasses the parser."""
    word, responsible = piece.lstrip(" "), known.get(ASCII_WORD)
    if responsible is None or not (word.isascii() and word.isalpha()):
        return tuple(_found_in(known, piece))
    found = responsible.look_up(word)
    return () if found is None else (found,)


def _found_in(config: Configuration, text: str) -> Iterator[Found]:
    """Yield the dictionary results for the tokens of a text."""
    for number, token in enumerate(config.tokens(text), 1):
        if number % ROWS == 0:
            yield_point()
        chain = config.get(token.kind)
        if chain is None or _is_too_long(token.text):
            continue
        found = cached_lookup(chain, token.text)
        if found is not None:
            yield found


def _is_too_long(word: str) -> bool:
    return (
        len(word) * _BYTES_OF_CHARACTER_MAX > LEXEME_BYTES_MAX
        and len(word[: LEXEME_BYTES_MAX + 1].encode()) > LEXEME_BYTES_MAX
    )
