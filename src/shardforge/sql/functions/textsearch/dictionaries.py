"""Text search dictionaries, which convert words to lexemes. Each is built from a template and options.

A word is offered to the dictionaries for its token kind in order, until one recognizes it. A filtering dictionary, such
as `unaccent`, passes a modified word on to the next one.

Source: PostgreSQL 15, src/backend/tsearch/{dict_simple,dict_synonym,ts_parse}.c, src/backend/snowball/dict_snowball.c,
contrib/unaccent.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

from shardforge.encoding.letters import lower
from shardforge.errors import QueryError, unsupported
from shardforge.sql.functions.contrib.fuzzystrmatch import unaccent
from shardforge.sql.functions.textsearch.ispell import Reading, Spelling
from shardforge.sql.functions.textsearch.stemmers import stemmer
from shardforge.sql.pgdata import stop_words

type Options = tuple[tuple[str, str], ...]
type Files = tuple[tuple[str, str], ...]
"""(name, contents) of the files that the options refer to, except those that ship with PostgreSQL."""
type Definition = tuple[str, Options, Files]
"""(template, options, files)."""


class Found(NamedTuple):
    """A dictionary's result for a word that it recognizes. `lexeme` is "" for a stop word."""

    lexeme: str
    prefix: bool = False
    """Whether the lexeme is a prefix match when used in a query."""
    passed_on: bool = False
    """Whether the lexeme is passed on to the next dictionary."""
    readings: tuple[Reading, ...] = ()
    """All ways to split the word into lexemes, for dictionaries that return several. `lexeme` is the first lexeme."""

    def lexemes(self) -> tuple[str, ...]:
        """The lexemes of all readings; none for a stop word."""
        if self.readings:
            return tuple(lexeme for reading in self.readings for lexeme in reading)
        return (self.lexeme,) if self.lexeme else ()


type Fold = Callable[[str], str]
"""A function that converts a word to lower case.

Which one is used depends on the database's LC_CTYPE and revision (the cluster version whose results it reproduces).
"""
type Dictionary = Callable[[str], Found | None]
"""A dictionary maps a word to its lexeme, or to None if it does not recognize the word."""

_STOP_WORD: Final = Found("")
_STEMMED_MAX: Final = 1000
"""Longer words are not stemmed, because they cannot be natural-language words."""
_FILE_NAME: Final = re.compile("[a-z0-9_]*")
_FILE_SUFFIXES: Final = {
    "stopwords": ".stop",
    "synonyms": ".syn",
    "rules": ".rules",
    "dictfile": ".dict",
    "afffile": ".affix",
}
"""The file name suffix for each option that names a file."""
_SYNONYMS: Final = "postgres pgsql\npostgresql pgsql\npostgre pgsql\ngogle googl\nindices index*\n"
"""The contents of PostgreSQL's example file `synonym_sample`."""


def _missing_file(kind: str, name: str) -> QueryError:
    return QueryError(
        f'could not open {kind} file "{name}": No such file or directory',
        "F0000",
        hint="Put the file in the tsearch_data folder of the node's data directory.",
    )


def file_names(options: Options) -> list[str]:
    """Return the names of the files that the options refer to. Raises: 22023."""
    found = []
    for option, name in options:
        if option in _FILE_SUFFIXES:
            if not _FILE_NAME.fullmatch(name):
                raise QueryError(f'invalid text search configuration file name "{name}"', "22023")
            found.append(name + _FILE_SUFFIXES[option])
    return found


def _stop_words(name: str, files: Files, fold: Fold) -> frozenset[str]:
    custom_text = dict(files).get(f"{name}.stop")
    if custom_text is not None:
        return frozenset(fold(words[0]) for line in custom_text.splitlines() if (words := line.split()))
    found = stop_words().get(name)
    if found is None:
        raise _missing_file("stop-word", f"{name}.stop")
    return found


def _boolean(name: str, value: str) -> bool:
    if value.lower() not in ("true", "on", "1", "false", "off", "0"):
        raise QueryError(f"{name} requires a Boolean value", "42601")
    return value.lower() in ("true", "on", "1")


def _read(options: Options, known: dict[str, str], what: str) -> dict[str, str]:
    """Validate options and return them by name. Raises: 22023.

    `known` maps each valid name to its spelling in error messages, or to "" if the option may be repeated.
    """
    found: dict[str, str] = {}
    for name, value in options:
        if name not in known:
            raise QueryError(f'unrecognized {what} parameter: "{name}"', "22023")
        if name in found and known[name]:
            raise QueryError(f"multiple {known[name]} parameters", "22023")
        found[name] = value
    return found


def _simple(options: Options, files: Files, fold: Fold) -> Dictionary:
    given = _read(options, {"stopwords": "StopWords", "accept": "Accept"}, "simple dictionary")
    stop = _stop_words(given["stopwords"], files, fold) if "stopwords" in given else frozenset()
    accepts = _boolean("accept", given["accept"]) if "accept" in given else True

    def find(word: str) -> Found | None:
        folded = fold(word)
        if not folded or folded in stop:
            return _STOP_WORD
        return Found(folded) if accepts else None

    return find


def _snowball(options: Options, files: Files, fold: Fold) -> Dictionary:
    given = _read(options, {"stopwords": "StopWords", "language": "Language"}, "Snowball")
    stop = _stop_words(given["stopwords"], files, fold) if "stopwords" in given else frozenset()
    if "language" not in given:
        raise QueryError("missing Language parameter", "22023")
    stem = stemmer(given["language"].lower())

    def find(word: str) -> Found:
        folded = fold(word)
        if len(word) > _STEMMED_MAX:
            return Found(folded)
        return _STOP_WORD if not folded or folded in stop else Found(stem(folded))

    return find


def _synonym(options: Options, files: Files, _fold: Fold) -> Dictionary:
    given = _read(options, {"synonyms": "", "casesensitive": ""}, "synonym")
    if "synonyms" not in given:
        raise QueryError("missing Synonyms parameter", "22023")
    sensitive = "casesensitive" in given and _boolean("casesensitive", given["casesensitive"])
    name = given["synonyms"]
    text = dict(files).get(f"{name}.syn", _SYNONYMS if name == "synonym_sample" else None)
    if text is None:
        raise _missing_file("synonym", f"{name}.syn")
    known: dict[str, str] = {}
    for line in text.splitlines():
        words = (line if sensitive else lower(line)).split()
        if len(words) > 1:
            known.setdefault(words[0], words[1])

    def find(word: str) -> Found | None:
        found = known.get(word if sensitive else lower(word))
        return None if found is None else Found(found.removesuffix("*"), prefix=found.endswith("*"))

    return find


def _required_file(files: Files, kind: str, name: str) -> str:
    text = dict(files).get(name)
    if text is None:
        raise _missing_file(kind, name)
    return text


def _ispell(options: Options, files: Files, _fold: Fold) -> Dictionary:
    given = _read(options, {"dictfile": "DictFile", "afffile": "AffFile", "stopwords": "StopWords"}, "Ispell")
    for name in ("AffFile", "DictFile"):
        if name.lower() not in given:
            raise QueryError(f"missing {name} parameter", "22023")
    stop = _stop_words(given["stopwords"], files, lower) if "stopwords" in given else frozenset()
    word_list = _required_file(files, "dictionary", f"{given['dictfile']}.dict")
    spelling = Spelling(word_list, _required_file(files, "affix", f"{given['afffile']}.affix"))

    def find(word: str) -> Found | None:
        readings = spelling.readings(lower(word))
        kept = tuple(filter(None, (tuple(stem for stem in reading if stem not in stop) for reading in readings)))
        return Found(kept[0][0], readings=kept) if kept else _STOP_WORD if readings else None

    return find


def _unaccent(options: Options, files: Files, _fold: Fold) -> Dictionary:
    given = _read(options, {"rules": "Rules"}, "Unaccent")
    if "rules" not in given:
        raise QueryError("missing Rules parameter", "22023")
    custom_rules = dict(files).get(f"{given['rules']}.rules")
    if custom_rules is None and given["rules"] != "unaccent":
        raise _missing_file("unaccent", f"{given['rules']}.rules")
    change = unaccent if custom_rules is None else _rule_replacer(custom_rules)

    def find(word: str) -> Found | None:
        found = change(word)
        return None if found == word else Found(found, passed_on=True)

    return find


def _rule_replacer(rules: str) -> Callable[[str], str]:
    """A function that replaces the first word of each rule by the second, or removes it if there is no second."""
    replacements: dict[str, str] = {}
    for line in rules.splitlines():
        words = line.split()
        if 0 < len(words) < 3:
            replacements.setdefault(words[0], "".join(words[1:]))
    if not replacements:
        return lambda text: text
    longest_first = sorted(replacements, key=len, reverse=True)
    pattern = re.compile("|".join(map(re.escape, longest_first)))
    return lambda text: pattern.sub(lambda found: replacements[found[0]], text)


_TEMPLATES: Final = {
    "ispell": _ispell,
    "simple": _simple,
    "snowball": _snowball,
    "synonym": _synonym,
    "unaccent": _unaccent,
}


@lru_cache(maxsize=256)
def dictionary(definition: Definition, fold: Fold = lower) -> Dictionary:
    """Build the dictionary for a definition. Raises: 22023, 42601, 42704 or F0000 for invalid options."""
    template, options, files = definition
    if template not in _TEMPLATES:
        raise unsupported(f"text search template {template}")
    file_names(options)
    return _TEMPLATES[template](options, files, fold)


class Dictionaries:
    """The dictionaries that are tried in order for one token kind.

    `cached_lookup` caches lookups per instance, so `dictionaries` returns the same instance for equal definitions.
    """

    __slots__ = ("_each", "definitions")

    def __init__(self, definitions: tuple[Definition, ...], fold: Fold) -> None:
        self.definitions = definitions
        self._each = tuple(dictionary(definition, fold) for definition in definitions)

    def look_up(self, word: str) -> Found | None:
        """Return the result of the first dictionary that recognizes the word, or None."""
        for look_up in self._each:
            found = look_up(word)
            if found is not None and not found.passed_on:
                return found
            if found is not None:
                word = found.lexeme
        return None


@lru_cache(maxsize=256)
def dictionaries(definitions: tuple[Definition, ...], fold: Fold = lower) -> Dictionaries:
    """The dictionaries of these definitions, in this order."""
    return Dictionaries(definitions, fold)


@lru_cache(maxsize=65536)
def cached_lookup(chain: Dictionaries, word: str) -> Found | None:
    """Cached `chain.look_up(word)`, because the same words recur in texts."""
    return chain.look_up(word)
