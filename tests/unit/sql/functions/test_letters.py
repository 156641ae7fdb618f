"""What a letter is: the same for upper, ILIKE and regular expressions, and what LC_CTYPE says."""

from __future__ import annotations

import random
import re

import pytest

from shardforge.encoding import letters
from shardforge.sql.catalog.descriptors import Database
from shardforge.sql.functions.contrib import pg_trgm
from shardforge.sql.functions.strings import normalization
from shardforge.sql.functions.textsearch import parser as textsearch_parser
from shardforge.sql.types.regex_alphabet import by_class
from tests.inprocess import failure, run, running_node, session_of


@pytest.mark.parametrize("letter", ["é", "Ж", "ñ", "ß", "日"])
async def test_functions_agree_on_letters(session, letter: str) -> None:
    [(ctype, upper, alike, word, alpha)] = await run(
        session,
        "SELECT current_setting('lc_ctype'), upper(lower($1)), upper($1) ILIKE lower($1), $1 ~ '^\\w$',"
        " $1 ~ '^[[:alpha:]]$' AND $1 !~ '[^[:alnum:]]'",
        (letter,),
    )
    assert ctype == "C.UTF-8"
    assert upper == (letter.upper() if len(letter.upper()) == 1 else letter)
    assert (alike, word, alpha) == (True, True, True)


async def test_a_database_reports_the_ctype_that_it_was_made_with() -> None:
    assert Database(5, "made by release 0.1.0").ctype == "C"

    async with running_node() as node:
        session = session_of(node)
        await run(session, "CREATE DATABASE plain TEMPLATE template0 LOCALE 'C'")
        await run(session, "CREATE DATABASE usual")
        assert (await failure(session, "CREATE DATABASE other LC_CTYPE 'xx_YY'")).sqlstate == "42809"
        found = await run(
            session, "SELECT datname, datcollate, datctype FROM pg_database WHERE NOT datistemplate ORDER BY oid"
        )
        assert found == [
            ("postgres", "C", "C.UTF-8"),
            ("shardforge", "C", "C.UTF-8"),
            ("plain", "C", "C"),
            ("usual", "C", "C.UTF-8"),
        ]


def test_the_alphabet_of_classes_keeps_every_set() -> None:
    chance, alphabet = random.Random(3), by_class()
    edges = {edge + step for run in letters.members_of("alpha") for edge in run for step in (-1, 0, 1)}
    codes = sorted(edges | {0, 0x7F, 0x80, 0xD7FF, 0xE000, letters.CODE_MAX})
    text = "".join(chr(code) for code in codes if not 0xD800 <= code < 0xE000)
    renumbered = alphabet.text(text)
    assert len(set(renumbered.encode().decode())) == len(text)
    sets = [(letters.members_of(name), alphabet.members_of(name)) for name in letters.CLASSES]
    for _ in range(20):
        low, high = sorted(chance.sample(codes, 2))
        sets.append((((low, high),), letters.union(alphabet.run(low, high))))
    for natural, own in sets:
        wanted = [found.start() for found in re.finditer(letters.bracketed(natural), text)]
        assert [found.start() for found in re.finditer(letters.bracketed(own), renumbered)] == wanted


def test_stored_keys_keep_the_dotted_capital_i() -> None:
    assert (letters.lower("İÄΣ"), letters.lower_keeping_dotted_i("İÄΣ")) == ("iäσ", "İäσ")


def test_characters_of_a_later_unicode_are_no_letters() -> None:
    text = "é\ua7cbe\u0301"
    assert letters.lower(text) == text
    assert letters.mask_unassigned(text) == "é\uffffe\u0301"
    assert list(pg_trgm.words_of(text)) == ["é", "e"]
    assert [token.text for token in textsearch_parser.tokens(text)] == ["é", "\ua7cb", "e\u0301"]
    assert normalization.normalize(text, "NFC") == "é\ua7cbé"
