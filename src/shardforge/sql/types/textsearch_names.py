"""The built-in text search configurations and dictionaries, with PostgreSQL 15's oids."""

from __future__ import annotations

from typing import Final

from shardforge.encoding.letters import BLANKS
from shardforge.errors import QueryError
from shardforge.sql.pgdata import stop_words

_LANGUAGES: Final = (
    "arabic armenian basque catalan danish dutch english finnish french german greek hindi hungarian indonesian irish "
    "italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish"
).split()
CONFIGURATIONS: Final = {"simple": 3748} | {name: 13152 + 2 * at for at, name in enumerate(_LANGUAGES)}
"""pg_ts_config: name -> oid."""
DICTIONARIES: Final = {"simple": 3765} | {f"{name}_stem": 13151 + 2 * at for at, name in enumerate(_LANGUAGES)}
"""pg_ts_dict: name -> oid."""
TOKENS: Final = (
    (1, "asciiword", "Word, all ASCII"),
    (2, "word", "Word, all letters"),
    (3, "numword", "Word, letters and digits"),
    (4, "email", "Email address"),
    (5, "url", "URL"),
    (6, "host", "Host"),
    (7, "sfloat", "Scientific notation"),
    (8, "version", "Version number"),
    (9, "hword_numpart", "Hyphenated word part, letters and digits"),
    (10, "hword_part", "Hyphenated word part, all letters"),
    (11, "hword_asciipart", "Hyphenated word part, all ASCII"),
    (12, "blank", "Space symbols"),
    (13, "tag", "XML tag"),
    (14, "protocol", "Protocol head"),
    (15, "numhword", "Hyphenated word, letters and digits"),
    (16, "asciihword", "Hyphenated word, all ASCII"),
    (17, "hword", "Hyphenated word, all letters"),
    (18, "url_path", "URL path"),
    (19, "file", "File or path name"),
    (20, "float", "Decimal notation"),
    (21, "int", "Signed integer"),
    (22, "uint", "Unsigned integer"),
    (23, "entity", "XML entity"),
)
"""The parser's token kinds: ID, alias and description."""
PARSER: Final = 3722
TEMPLATES: Final = {"simple": 3727, "synonym": 3730, "ispell": 3733, "snowball": 13150, "unaccent": 15448}
"""pg_ts_template: name -> oid. The template `unaccent` belongs to the extension unaccent."""
UNACCENT: Final = 15449
"""The dictionary of extension unaccent."""

_ASCII_WORD_TOKENS: Final = (1, 11, 16)
_WORD_TOKENS: Final = (*_ASCII_WORD_TOKENS, 2, 10, 17)
_OTHER_TOKENS: Final = (3, 4, 5, 6, 7, 8, 9, 15, 18, 19, 20, 21, 22)
_ASCII_IS_ENGLISH: Final = frozenset(("russian", "hindi"))
"""Languages whose configurations treat words of ASCII letters as English."""
_NAMES: Final = {oid: name for names in (CONFIGURATIONS, DICTIONARIES) for name, oid in names.items()}


def mappings_of(configuration: str) -> tuple[tuple[int, int], ...]:
    """Return (token kind, dictionary oid) pairs for a built-in configuration."""
    dictionary = DICTIONARIES["simple" if configuration == "simple" else f"{configuration}_stem"]
    found = dict.fromkeys(_WORD_TOKENS, dictionary) | dict.fromkeys(_OTHER_TOKENS, DICTIONARIES["simple"])
    if configuration in _ASCII_IS_ENGLISH:
        found |= dict.fromkeys(_ASCII_WORD_TOKENS, DICTIONARIES["english_stem"])
    return tuple(sorted(found.items()))


def definition_of(dictionary: str) -> tuple[str, tuple[tuple[str, str], ...], tuple[()]]:
    """Return a built-in dictionary's template, its options and its list of files, which is always empty."""
    if dictionary == "simple":
        return "simple", (), ()
    language = dictionary.removesuffix("_stem")
    stop = (("stopwords", language),) if language in stop_words() else ()
    return "snowball", (("language", language), *stop), ()


def name_of(oid: int) -> str:
    """Return the name of a built-in configuration or dictionary, or else the oid as text."""
    return _NAMES.get(oid) or (str(oid) if oid else "-")


def _named(known: dict[str, int], name: str, what: str) -> int:
    found = known.get(name.strip(BLANKS).removeprefix("pg_catalog.").strip('"'))
    if found is None:
        raise QueryError(f'text search {what} "{name}" does not exist', "42704")
    return found


def configuration_named(name: str) -> int:
    """Return the oid of a built-in configuration. Raises: 42704."""
    return _named(CONFIGURATIONS, name, "configuration")


def dictionary_named(name: str) -> int:
    """Return the oid of a built-in dictionary. Raises: 42704."""
    return _named(DICTIONARIES, name, "dictionary")
