"""The default text search parser, which splits text into tokens such as words, numbers, hosts and paths.

The parser is one regular expression, built by `_compiled`, with a named alternative (a *form*) for each shape of token.
At each position the first matching form wins, and anything else is a blank. A hyphenated word or a URL is followed by
its parts.

Source: PostgreSQL 15, src/backend/tsearch/wparser_def.c, which defines the token kinds.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from functools import cache
from itertools import chain, groupby
from typing import Final, NamedTuple

import regex

from shardforge.encoding import letters
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread
from shardforge.sql.types.textsearch_names import TOKENS

_KINDS: Final = {alias: number for number, alias, _ in TOKENS}
BLANK: Final = _KINDS["blank"]
ASCII_WORD: Final = _KINDS["asciiword"]
_TAG: Final = _KINDS["tag"]
_TAG_BEGINS: Final = re.compile("<[A-Za-z/:_!?]")
_DIGIT: Final = re.compile("[0-9]")
_HIDDEN_START: Final = re.compile(r"<(?:script|style)[\s>]", re.IGNORECASE)
"""Tags whose content is not treated as text."""
_HIDDEN_END: Final = re.compile(r"</(?:script|style)[\s>]", re.IGNORECASE)


class Token(NamedTuple):
    """A token. `kind` is an ID from `TOKENS`, and `start` and `end` are its offsets in the text."""

    kind: int
    text: str
    start: int
    end: int


@cache
def _characters(*categories: str) -> str:
    """Return regex character ranges for some Unicode categories. ASCII and characters above U+FFFF are omitted."""
    found = []
    members = (code for code in range(0x80, 0x10000) if unicodedata.category(chr(code)) in categories)
    for _, group in groupby(enumerate(members), lambda pair: pair[1] - pair[0]):
        codes = [code for _, code in group]
        found.append(f"\\u{codes[0]:04x}-\\u{codes[-1]:04x}")
    return "".join(found)


_patterns: dict[tuple[bool, bool], re.Pattern[str]] = {}


def _pattern(*, hidden: bool, comments: bool) -> re.Pattern[str]:
    """Return the compiled token pattern for a parser state.

    `hidden` is set inside a script or style element, whose content is not text. `comments` is cleared once no "-->"
    remains, so that "<!--" no longer starts a comment.
    """
    found = _patterns.get((hidden, comments))
    if found is None:
        # Compiling a pattern takes about 0.1 s on a slow machine.
        found = _patterns[hidden, comments] = on_thread(_compiled, hidden, comments)
    return found


def _compiled(hidden: bool, comments: bool) -> re.Pattern[str]:
    signs = _characters("No")  # such as a superscript 2, which is not part of a word
    marks = f"[{_characters('Mn', 'Mc', 'Me')}]"
    letter, alnum = rf"[^\W0-9_{signs}]", rf"[^\W_{signs}]"
    rest = rf"{alnum}*+(?:{marks}++{alnum}*+)*+"
    word = rf"[0-9]*+{letter}{rest}"
    mixed = rf"(?:[0-9]++{letter}|{letter}(?:{letter}|{marks})*+[0-9]){rest}"

    label = "[A-Za-z0-9]++(?>(?:[_-][A-Za-z0-9]++)*)"
    host = rf"(?:{label}\.)+[A-Za-z]{{2,}}+(?![A-Za-z0-9])(?>(?::[0-9]++)?)"
    resource = r"""/[!#-;=?-\[\]_a-z~]++"""

    # A path continues after a slash or a dot only if a name follows.
    name = "[A-Za-z0-9_]"
    upwards = r"(?:(?:\.\.?|~)/)*"
    below = rf"/{upwards}[.~]?(?={name})"
    names = rf"(?>(?:[A-Za-z0-9_-]++|\.(?={name})|{below})*)"
    end = rf"/{upwards}\.\.(?=[\s/]|\Z)"
    first = rf"(?:[A-Za-z]++|{mixed})"

    inside = r"""(?>(?:[A-Za-z0-9=_#/:.&?%~\s-]|'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+")*)>"""
    tag = rf"<(?:/?[A-Za-z]|[:_])(?:{alnum}|[:_.-])*+(?:/?>|\s{inside})|<(?:!D|!d|\?x){inside}"
    markup = [rf"(?P<tag>{tag})", *(["(?P<comment><!--)"] if comments else [])]
    blank = rf"(?:[^\w<+&/-]|[_{signs}])*+"
    if hidden:
        return re.compile("|".join([*markup, r"(?P<blank>[\s\S][^<]*+)"]), re.DOTALL)
    ended = r"(?=[\0-,;-?\[-^`{-\x7f]|\.?\Z|\.\s)"  # a character that cannot continue a host, path or hyphenated word
    forms = [
        rf"(?P<asciiword>[A-Za-z]++{ended})",  # fast paths for most words; later forms also match them
        rf"(?P<number>[0-9]++{ended})",
        rf"(?P<plain>(?![0-9]++[eE][+-]?[0-9]){word}{ended})",
        r"(?P<space>[^\w<+&~/.-][^\w<+&/-]*+(?![_" + signs + "]))",
        *markup,
        r"(?P<script><(?i:script|style)\s)",  # a malformed opening tag still hides the text after it
        rf"(?P<entity>&(?:\#[xX][0-9a-fA-F]++|\#[0-9]++|[A-Za-z:_](?:{alnum}|[:_.-])*+);)",
        "(?P<protocol>[A-Za-z]++://)",
        r"(?P<sfloat>[0-9]++[eE][+-]?[0-9]++)",
        rf"(?P<email>(?:(?![0-9]++@){label}(?>(?:\.{label})*)|{mixed})@{host})",
        rf"(?P<url>(?P<url_host>{host})(?P<url_path>{resource}))",
        rf"(?P<host>{host})",
        r"(?P<real>[0-9]++\.[0-9]++[eE][+-]?[0-9]++)",
        r"(?P<version>[0-9]++\.[0-9]++(?>(?:\.[0-9]++)+))",
        r"(?P<float>[0-9]++\.[0-9]++)",
        rf"(?P<file>(?:{first}\.(?={name})|~(?={name})|(?:{first}|[0-9]++|~|\.\.?)?{below}){names}(?>(?:{end})?)"
        rf"|(?:{first}|[0-9]++|~|\.\.?)?{end}|\.\.(?=[\s/]|\Z))",
        rf"(?P<hyphenated>{word}(?>(?:-{word})+))(?>(?P<dash>-(?={alnum}|{marks}))?)",
        rf"(?P<word>{word})",
        "(?P<uint>[0-9]++)",
        r"(?P<sign>[+-](?=[0-9]++\.[0-9]++\.[0-9]))",
        r"(?P<signed_real>[+-][0-9]++(?>(?:\.[0-9]++)?)[eE][+-]?[0-9]++)",
        r"(?P<signed_float>[+-][0-9]++\.[0-9]++)",
        "(?P<int>[+-][0-9]++)",
        rf"(?P<blank>[\s\S]{blank})",
    ]
    return re.compile("|".join(forms), re.DOTALL)


_FORMS: Final = _KINDS | {
    "number": _KINDS["uint"],
    "space": BLANK,
    "sign": BLANK,
    "real": _KINDS["sfloat"],
    "signed_real": _KINDS["sfloat"],
    "signed_float": _KINDS["float"],
}
"""Maps each form name to its token kind, for forms that always produce the same kind."""
for _several in ("word", "url_path", "url", "tag"):
    del _FORMS[_several]


def _kind_of_word(word: str, kinds: tuple[int, int, int]) -> int:
    """Choose among `kinds` for a word of ASCII letters, of any letters, or with digits."""
    if len(word) > sliced.SMALL:
        return kinds[max(kinds.index(_kind_of_word(part, kinds)) for part in sliced.slices(word, sliced.SMALL))]
    if word.isascii():
        return kinds[0 if word.isalpha() else 2]
    return kinds[2 if _DIGIT.search(word) else 1]


_WORDS: Final = (ASCII_WORD, _KINDS["word"], _KINDS["numword"])
_HYPHENATED: Final = (_KINDS["asciihword"], _KINDS["hword"], _KINDS["numhword"])
_PARTS: Final = (_KINDS["hword_asciipart"], _KINDS["hword_part"], _KINDS["hword_numpart"])


def _matches(pattern: re.Pattern[str], text: str, at: int) -> Iterator[re.Match[str]]:
    return pattern.finditer(text, at) if len(text) <= sliced.SMALL else _matches_in_windows(pattern, text, at)


def _matches_in_windows(pattern: re.Pattern[str], text: str, at: int) -> Iterator[re.Match[str]]:
    """Yield the matches in a long text, examining a bounded window at a time because `re` holds the GIL.

    A token that may extend beyond the window is matched again on a thread.
    """
    while found := pattern.match(text, at, at + sliced.SMALL):
        is_long = found.end() - at > sliced.SMALL // 2
        if is_long or (found.lastgroup in ("blank", "script") and _TAG_BEGINS.match(text, at)):
            whole = on_thread(_whole_match, pattern, text, at)
            found = whole if is_long or whole.lastgroup == "tag" else found
        yield found
        at = found.end()


def _whole_match(pattern: re.Pattern[str], text: str, at: int) -> re.Match[str]:
    found: re.Match[str] = regex.compile(pattern.pattern, regex.DOTALL).match(text, at, concurrent=True)
    return found


def tokens(text: str) -> Iterator[Token]:
    """Yield the tokens of a text in order. A compound token is followed by its parts."""
    if text.isascii():
        return _tokens(text)
    found = _tokens(letters.mask_unassigned(text))
    return (token._replace(text=text[token.start : token.end]) for token in found)


def tokens_under_c(text: str) -> Iterator[Token]:
    """Yield the tokens under LC_CTYPE C, where the parser treats every non-ASCII character as a letter."""
    found = _tokens(letters.replace_non_ascii(text, "é"))
    return (token._replace(text=text[token.start : token.end]) for token in found)


def _tokens(text: str) -> Iterator[Token]:
    at, hidden, comments = 0, False, True
    while at < len(text):
        for found in _matches(_pattern(hidden=hidden, comments=comments), text, at):
            form = found.lastgroup or ""
            start, at = found.span()
            kind = _FORMS.get(form)
            if kind is not None:
                yield Token(kind, found[0], start, at)
            elif form in ("word", "plain"):
                yield Token(_kind_of_word(found[0], _WORDS), found[0], start, at)
            elif form == "tag":
                yield Token(_TAG, found[0], start, at)
                if (_HIDDEN_END if hidden else _HIDDEN_START).match(found[0]):
                    hidden = not hidden
                    break
            elif form == "script":
                at, hidden = start, True
                break
            elif form == "comment":
                end = text.find("-->", at)
                if end < 0:
                    at, comments = start, False  # no later comment can be terminated either
                else:
                    at = end + len("-->")
                    yield Token(_TAG, text[start:at], start, at)
                break
            else:
                yield from _parts(found)


def _parts(found: re.Match[str]) -> Iterator[Token]:
    """Yield a compound token (a URL or a hyphenated word), followed by its parts."""
    start = found.start()
    if found["url"] is not None:
        yield Token(_KINDS["url"], found["url"], *found.span("url"))
        yield Token(_KINDS["host"], found["url_host"], *found.span("url_host"))
        yield Token(_KINDS["url_path"], found["url_path"], *found.span("url_path"))
    else:
        compound = found["hyphenated"]
        yield Token(_kind_of_word(sliced.replaced(compound, "-", ""), _HYPHENATED), compound, *found.span("hyphenated"))
        for index, part in enumerate(chain.from_iterable(sliced.fields(compound, "-"))):
            if index:
                yield Token(BLANK, "-", start - 1, start)
            yield Token(_kind_of_word(part, _PARTS), part, start, start + len(part))
            start += len(part) + 1
        if found["dash"] is not None:
            yield Token(BLANK, "-", start - 1, start)
