"""Text search: copies, locks, rights, tokens. Statements are in golden/execute/functions/textsearch*.jsonl."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from shardforge.node import Node
from shardforge.sql.functions.textsearch import words
from shardforge.sql.functions.textsearch.dictionaries import dictionaries
from shardforge.sql.functions.textsearch.parser import BLANK, tokens
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.session import Session
from shardforge.sql.types.textsearch_names import TOKENS
from tests.asynchronous import given_by
from tests.beside_writers import play as play_with
from tests.inprocess import failure, run, session_of

SCHEMA = (
    "create extension unaccent",
    "create text search configuration fr (copy = french)",
    "alter text search configuration fr alter mapping for word with unaccent, french_stem",
)
TABLE = "create table t (body text, words tsvector generated always as (to_tsvector('fr', body)) stored)"


def play(scenario) -> None:
    play_with(scenario, SCHEMA)


@given_by(play)
async def test_a_copied_database_has_configurations_of_its_own(node: Node, session: Session) -> None:
    await run(session, TABLE)
    await run(session, "create database copy template shardforge")
    await run(session, "drop text search configuration fr cascade")
    other = session_of(node, database="copy")
    assert await run(other, "insert into t values ('Élèves') returning words::text") == [("'elev':1",)]
    assert (await failure(other, "drop text search configuration fr")).sqlstate == "2BP01"


@given_by(play)
async def test_a_configuration_is_not_dropped_while_a_table_with_it_is_made(node: Node, session: Session) -> None:
    other = session_of(node)
    await run(session, "begin")
    await run(session, TABLE)
    dropped = asyncio.ensure_future(failure(other, "drop text search configuration fr"))
    while all(granted for *_, granted in node.instance.catalog.locks.held()):  # noqa: ASYNC110 - a turn of the loop, not a pause
        await asyncio.sleep(0)
    await run(session, "commit")
    assert (await dropped).sqlstate == "2BP01"


@given_by(play)
async def test_only_the_owner_changes_a_configuration(node: Node, session: Session) -> None:
    await run(session, "create role somebody")
    await run(session, "set role somebody")
    for sql in ("drop mapping for word", "rename to x", "owner to somebody"):
        error = await failure(session, f"alter text search configuration fr {sql}")
        assert (error.sqlstate, error.message) == ("42501", "must be owner of text search configuration fr")
    assert (await failure(session, "create text search configuration own (copy = fr)")).sqlstate == "42501"
    assert await run(session, "select to_tsvector('fr', 'Élèves')::text") == [("'elev':1",)]


def test_files_for_dictionaries_are_kept_in_the_catalog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SessionDdl, "search_files", tmp_path)
    for name, text in {"own.syn": "car  auto\nlorry", "own.stop": "Foo\n", "own.rules": "ß ss\nae ä\n~\n"}.items():
        (tmp_path / name).write_text(text, "utf-8")

    async def scenario(node: Node, session: Session) -> None:
        await run(session, "create text search dictionary syn (template = synonym, synonyms = own)")
        await run(session, "create text search dictionary stop (template = simple, stopwords = own)")
        await run(session, "create text search dictionary rules (template = unaccent, rules = own)")
        await run(session, "alter text search configuration fr alter mapping for asciiword with rules, syn, stop")
        assert await run(session, "select unaccent('rules', 'Stra~ße aé')") == [("Strasse aé",)]
        for name in ("own.syn", "own.stop", "own.rules"):
            (tmp_path / name).unlink()
        found = "select to_tsvector('fr', 'car lorry foo baer')::text"
        assert await run(session, found) == [("'auto':1 'bär':4 'lorry':2",)]
        (tmp_path / "own.syn").write_text("lorry truck", "utf-8")
        await run(session, "alter text search dictionary syn (anything)")
        assert await run(session, found) == [("'bär':4 'car':1 'truck':2",)]
        error = await failure(session, "create text search dictionary x (template = simple, stopwords = own)")
        assert (error.sqlstate, error.message) == (
            "F0000",
            'could not open stop-word file "own.stop": No such file or directory',
        )

    play(scenario)


def keeping(kinds: set[int]) -> words.Configuration:
    """A configuration whose lexemes are the tokens of these kinds, in lower case."""
    return words.Configuration(dict.fromkeys(kinds, dictionaries((("simple", (), ()),))))


@pytest.mark.parametrize("left_out", [{BLANK}, {BLANK, 1}, set()], ids=["blanks", "plain words too", "nothing"])
def test_a_text_has_the_words_of_its_tokens_though_it_is_read_in_pieces(left_out: set[int]) -> None:
    rng, known = random.Random(1), keeping({kind for kind, _, _ in TOKENS} - left_out)
    parts = [
        *"     ..--//~_@:&;#+,'\n²é\u0301\u00a0<>",
        "a",
        "Cat",
        "1",
        "4.5",
        "1e5",
        "com",
        "http://",
        "<b c>",
        "x" * 40,
    ]
    for _ in range(1000):
        text = "".join(rng.choices(parts, k=rng.randint(1, 12)))
        expected = [token.text.lower() for token in tokens(text) if token.kind in known]
        assert [found.lexeme for found, _ in words.words(known, text)] == expected, text


def test_what_comes_again_is_not_parsed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    parsed: list[str] = []
    monkeypatch.setattr(words, "tokens", lambda text: parsed.append(text) or tokens(text))
    known = keeping({kind for kind, _, _ in TOKENS} - {BLANK})
    for number in range(10):
        assert len(list(words.words(known, "the cat, " * number + "and a.org"))) == 2 * number + 2
    assert parsed == [" a.org", " cat,"]


def test_tokens_cover_the_text() -> None:
    text = "<!-- a --> b<!--c <script>d <i>e</i></script> f-g-7 h.com/i?j=k <!--"
    at = 0
    for token in tokens(text):
        assert text[token.start : token.end] == token.text
        assert token.start <= at, "parts follow what they are parts of"
        at = max(at, token.end)
    assert at == len(text)
    assert [token.text for token in tokens(text)][:5] == ["<!-- a -->", " ", "b", "<!", "-"]


@pytest.mark.parametrize(
    "expected",
    [
        ["see", " ", "/usr/bin", "."],
        ["1.2.3", ". ", "x"],
        ["ab.cd", ":", "x"],
        ["1", "-.", "bc"],
        ["a@b.org", "."],
    ],
    ids="".join,
)
def test_a_token_does_not_take_the_mark_behind_it(expected):
    assert [token.text for token in tokens("".join(expected))] == expected
