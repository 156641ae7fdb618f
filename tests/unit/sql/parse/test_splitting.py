"""Scripts are cut where PostgreSQL's parser ends their statements, whether they come whole or line by line."""

import random

import postgast
import pytest

from shardforge.sql.parse import splitting
from shardforge.sql.parse.splitting import Splitter, split

STATEMENTS = (
    "SELECT 1",
    "SELECT 'a;b', 'it''s;', \"c;\"\"d\", 4 - -1, 6 / 2",
    "SELECT 'a;\n''b;\n', \"c;\n\"",
    "SELECT E'a\\';\n\\';', e'\\\\', 'a\\', type'\\', n';', U&'\\0041;', b'01'",
    "SELECT $$;$$, $a$;\n$b$;$$\n$a$, $ü$;$ü$, a$b$, $1",
    "SELECT /* a; /* b;\n*/ c;\n*/ 1 -- d; '\n+ 2",
    "(SELECT ((1), ';)'))",
    "BEGIN",
    "END",
    "SELECT begin atomic",
    "CREATE RULE r AS ON INSERT TO t DO (SELECT 1;\nSELECT (2); SELECT ')')",
    "CREATE FUNCTION begin(begin atomic) RETURNS int RETURN CASE WHEN true THEN 1 END",
    "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $$\nBEGIN\nRETURN 1;\nEND;\n$$",
    "create or replace procedure p() begin /* a */ atomic end",
    "CREATE\nFUNCTION f() RETURNS int BEGIN\nATOMIC SELECT CASE WHEN a THEN atomic END;\nSELECT 1 AS end, t.case; END",
    "INSERT INTO t VALUES " + ", ".join(["(1, ';', (2))", "(3, 'a')"] * 150),
)
GAPS = (";", ";\n", " ; ;\n\n", ";-- a; '\n", "/* ; */;/* ;\n*/ ")


def stops_by_lines(text):
    splitter, offset, stops = Splitter(), 0, []
    for line in text.splitlines(keepends=True):
        start = 0
        while (stop := splitter.find_stop(line, start)) < len(line):
            stops += [] if splitter.is_empty else [offset + stop + 1]
            splitter, start = Splitter(), stop + 1
        offset += len(line)
    return stops


def test_statements_end_where_the_parser_ends_them():
    for seed in range(60):
        dice = random.Random(seed)
        chosen = dice.choices(STATEMENTS, k=6)
        text = "".join(statement + dice.choice(GAPS) for statement in chosen)
        spans = split(text)
        assert [postgast.split(text[start:end]) for start, end in spans] == [[one] for one in postgast.split(text)], (
            seed
        )
        assert stops_by_lines(text) == [end for _, end in spans], seed


@pytest.mark.parametrize(
    ("text", "pieces"),
    [
        ("a; b", ["a;", " b"]),
        ("; -- a\n/* b */", []),
        ("a; 'b; c", ["a;", " 'b; c"]),
        ("a; /* b; c", ["a;", " /* b; c"]),
        ("a); b;", ["a);", " b;"]),
        ("\\d", ["\\", "d"]),
    ],
)
def test_nothing_of_an_invalid_script_is_dropped(text, pieces):
    assert [text[start:end] for start, end in split(text)] == pieces


def test_backslashes_may_escape_in_every_string():
    assert Splitter(backslashes_escape=True).find_stop("SELECT 'a\\';';") == 13


@pytest.mark.parametrize("opening", ["'", "E'", '"', "$body$", "/* /*"])
def test_the_lines_of_a_long_lexeme_are_read_once(opening, monkeypatch):
    lengths, punctuation = [], splitting.punctuation

    def counted(text, *arguments, **options):
        lengths.append(len(text))
        return punctuation(text, *arguments, **options)

    monkeypatch.setattr(splitting, "punctuation", counted)
    text = f"SELECT {opening}\n" + "some words; and more\n" * 500
    assert stops_by_lines(text) == []
    assert len(text) <= sum(lengths) < 2 * len(text)
