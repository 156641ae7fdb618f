"""The Metaphone and Double Metaphone codes of the extension fuzzystrmatch. Both algorithms are by Lawrence Philips.

Each algorithm is a table of rules for each letter, and the first rule that matches applies. Users store and index the
codes, so the tables give PostgreSQL's results where those differ from other implementations. For the same reason the
rules read the bytes of UTF-8, of which only ASCII letters are converted to upper case.
"""

from __future__ import annotations

import re
from enum import Flag, auto
from functools import cache
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.registry import implements
from shardforge.versions import ClusterVersion

METAPHONE_BYTES_MAX: Final = 255
DOUBLE_CODE_LENGTH: Final = 4


class _Trait(Flag):
    """A property of the whole word, which a pattern cannot test in constant time."""

    NONE = 0
    SLAVIC = auto()
    NOT_SLAVIC = auto()
    GERMANIC = auto()
    BEGINS_SCH = auto()
    BEGINS_MC = auto()
    BEGINS_SAN = auto()
    BEGINS_ANGER = auto()
    SPANISH_ENDING = auto()


_BEGINNINGS: Final = {
    _Trait.GERMANIC: (b"VAN ", b"VON ", b"SCH"),
    _Trait.BEGINS_SCH: (b"SCH",),
    _Trait.BEGINS_MC: (b"MC",),
    _Trait.BEGINS_SAN: (b"SAN ",),
    _Trait.BEGINS_ANGER: (b"DANGER", b"MANGER", b"RANGER"),
}


class _Rule(NamedTuple):
    """Encodes the letters that `pattern` consumes. Their context is in its lookbehinds and lookaheads."""

    pattern: str
    code: str
    alternate: str | None = None
    """The code for the second pronunciation, if that differs."""
    when: _Trait = _Trait.NONE


type _Rules = dict[str, tuple[_Rule, ...]]
"""The rules by the first letter that they consume. A letter that no rule matches is silent."""

_SINGLE_LETTERS: Final[_Rules] = {
    **{letter: (_Rule(f"^{letter}", letter),) for letter in "EIOU"},
    **{letter: (_Rule(letter, letter),) for letter in "FJLMNR"},
    "A": (_Rule("^AE", "E"), _Rule("^A", "A")),
    "B": (_Rule("(?<!M)B", "B"),),
    "C": (
        _Rule("C(?=IA)", "X"),
        _Rule("(?<=S)C(?=[EIY])", ""),
        _Rule("C(?=[EIY])", "S"),
        _Rule("(?<=S)CH|CH(?=R)", "K"),
        _Rule("CH", "X"),
        _Rule("C", "K"),
    ),
    "D": (_Rule("DG(?=[EIY])", "J"), _Rule("D", "T")),
    "G": (
        _Rule("^GN", "N"),
        _Rule("(?<![BDH]..)(?<!H...)GH", "F"),
        _Rule("G(?=H|NED|N(?![A-Z]))", ""),
        _Rule("G(?=[EIY])", "J"),
        _Rule("G", "K"),
    ),
    "H": (_Rule("(?<![GPST])H(?=[AEIOU])", "H"),),
    "K": (_Rule("^KN", "N"), _Rule("(?<!C)K", "K")),
    "P": (_Rule("^PN", "N"), _Rule("P(?=H)", "F"), _Rule("P", "P")),
    "Q": (_Rule("Q", "K"),),
    "S": (_Rule("S(?=I[AO])|SH|SCH(?=W)", "X"), _Rule("S", "S")),
    "T": (_Rule("T(?=I[AO])", "X"), _Rule("TH", "0"), _Rule("T", "T")),
    "V": (_Rule("V", "F"),),
    "W": (_Rule("^WH", "H"), _Rule("W(?=[AEIOU])", "W")),
    "X": (_Rule("^X", "S"), _Rule("X", "KS")),
    "Y": (_Rule("Y(?=[AEIOU])", "Y"),),
    "Z": (_Rule("Z", "S"),),
}
_METAPHONE: Final[_Rules] = {  # a repeated letter is silent, except for C
    letter: rules if letter == "C" else (_Rule(f"(?<={letter}){letter}", ""), *rules)
    for letter, rules in _SINGLE_LETTERS.items()
}

_VOWEL: Final = "[AEIOUY]"
_WORD_END: Final = r"(?: |\Z)"
_SOFT_G: Final = "(?:G[EIY]|(?<=[AO])GG(?=I))"
_DOUBLE_METAPHONE: Final[_Rules] = {
    **{letter: (_Rule(f"^{letter}", "A"),) for letter in "AEIOUY"},
    "B": (_Rule("BB?", "P"),),
    "C": (
        _Rule("(?<=[^AEIOUY]A)CH(?![EI])|(?<=[BM]A)CH(?=ER)|CH(?=IA)", "K"),
        _Rule("^CA(?=ESAR)", "S"),
        _Rule("(?<=.)CH(?=AE)", "K", "X"),
        _Rule("^CH(?=ARAC|ARIS|EM|OR(?!E)|YM)", "K"),
        _Rule("(?<=OR)CH(?=ES|ID)|(?<=AR)CH(?=IT)|CH(?=[ST])", "K"),
        _Rule(f"(?<![^AEOU])CH(?=[BFHLMNRVW]|{_WORD_END})", "K"),
        _Rule("CH", "K", when=_Trait.GERMANIC),
        _Rule("CH", "K", when=_Trait.BEGINS_MC),
        _Rule("^CH", "X"),
        _Rule("CH", "X", "K"),
        _Rule("(?<!WI)CZ", "S", "X"),
        _Rule("CCIA", "X"),
        _Rule("(?<=^M)C(?=C[EI])", "K"),
        _Rule("(?<=^A)CC(?:[EI]|H(?!U))|(?<=U)CCE(?=[ES])", "KS"),
        _Rule("(?<!^M)CC(?:[EI]|H(?!U))", "X"),
        _Rule("CI(?=[AEO])", "S", "X"),
        _Rule("C[EIY]", "S"),
        _Rule("C(?:[CGKQ]| [CGQ])?", "K"),
    ),
    "D": (_Rule("DG[EIY]", "J"), _Rule("DG", "TK"), _Rule("D[DT]?", "T")),
    "F": (_Rule("FF?", "F"),),
    "G": (
        _Rule("^GH(?=I)", "J"),
        _Rule(f"(?<!{_VOWEL})GH", "K"),
        _Rule("(?:(?<=[BDH].)|(?<=[BDH]..)|(?<=[BH]...)|(?<=I))GH", ""),
        _Rule("(?<=[CGLRT].U)GH", "F"),
        _Rule("^G(?=N)", ""),
        _Rule(f"(?<=^{_VOWEL})GN", "KN", "N", when=_Trait.NOT_SLAVIC),
        _Rule("GN(?!EY)", "N", "KN", when=_Trait.NOT_SLAVIC),
        _Rule("GN", "KN"),
        _Rule("GL(?=I)", "KL", "L", when=_Trait.NOT_SLAVIC),
        _Rule("^GE(?=[BILPSY])|^GI(?=[BELN])", "K", "J"),
        _Rule("GE(?=R)", "J", "K", when=_Trait.BEGINS_ANGER),
        _Rule("(?<![EI])GE(?=R)|(?<![EIOR])GY", "K", "J"),
        _Rule(_SOFT_G, "K", when=_Trait.GERMANIC),
        _Rule("GE(?=T)", "K"),
        _Rule(f"GI(?=ER{_WORD_END})", "J"),
        _Rule(_SOFT_G, "J", "K"),
        _Rule("GG?", "K"),
    ),
    "H": (_Rule(f"(?<![^AEIOUY])H{_VOWEL}", "H"),),
    "J": (
        _Rule("J", "H", when=_Trait.BEGINS_SAN),
        _Rule(f"^J(?=OSE{_WORD_END})", "H"),
        _Rule("J(?=OSE)", "J", "H"),
        _Rule("^JJ?", "J", "A"),
        _Rule(f"(?<={_VOWEL})J(?=[AO])", "J", "H", when=_Trait.NOT_SLAVIC),
        _Rule(r"J\Z", "J", ""),
        _Rule("(?<=[KLS])JJ?|J(?=[BKLMNSTZ])", ""),
        _Rule("JJ?", "J"),
    ),
    "K": (_Rule("^K(?=N)", ""), _Rule("KK?", "K")),
    "L": (
        _Rule(r"(?<=I)LL(?=[AO]\Z)|(?<=A)LL(?=E\Z)", "L", ""),
        _Rule("(?<=A)LL(?=E)", "L", "", when=_Trait.SPANISH_ENDING),
        _Rule("LL?", "L"),
    ),
    "M": (_Rule(r"(?<=U)MB(?=ER|\Z)|MM?", "M"),),
    "N": (_Rule("NN?", "N"),),
    "P": (_Rule("^P(?=[NS])", ""), _Rule("PH", "F"), _Rule("P[BP]?", "P")),
    "Q": (_Rule("QQ?", "K"),),
    "R": (_Rule(r"(?<=IE)(?<!M[AE]IE)R\Z", "", "R", when=_Trait.NOT_SLAVIC), _Rule("RR?", "R")),
    "S": (
        _Rule("(?<=[IY])S(?=L)", ""),
        _Rule("^S(?=UGAR)", "X", "S"),
        _Rule("SH(?=EIM|OEK|OL[MZ])", "S"),
        _Rule("SH", "X"),
        _Rule("SI[AO]", "S", when=_Trait.SLAVIC),
        _Rule("SI[AO]|^S(?=[LMNW])|SZ", "S", "X"),
        _Rule("SCH(?=E[NR])", "X", "SK"),
        _Rule("SCH(?=E[DM]|OO|UY)", "SK"),
        _Rule("^SCH(?![AEIOUWY])", "X", "S"),
        _Rule("SCH", "X"),
        _Rule("SC[EIY]", "S"),
        _Rule("SC.?", "SK"),
        _Rule(r"(?<=[AO]I)S\Z", "", "S"),
        _Rule("SS?", "S"),
    ),
    "T": (
        _Rule("TIO(?=N)|TIA|TCH", "X"),
        _Rule("TH(?=[AO]M)", "T"),
        _Rule("TH|TT(?=H)", "T", when=_Trait.GERMANIC),
        _Rule("TH|TT(?=H)", "0", "T"),
        _Rule("T[DT]?", "T"),
    ),
    "V": (_Rule("VV?", "F"),),
    "W": (
        _Rule("^W(?=R)", ""),
        _Rule("WR", "R"),
        _Rule("^WI[CT]Z", "ATS", "FFX"),
        _Rule(f"^W(?={_VOWEL})", "A", "F"),
        _Rule("^W(?=H)", "A"),
        _Rule(rf"(?<={_VOWEL})W\Z|(?<=[EO])W(?=SK[IY])", "", "F"),
        _Rule("W", "", "F", when=_Trait.BEGINS_SCH),
        _Rule("WI[CT]Z", "TS", "FX"),
    ),
    "X": (_Rule("^X", "S"), _Rule(r"(?<=[AO]U)X\Z", ""), _Rule("X[CX]?", "KS")),
    "Z": (
        _Rule("ZH", "J"),
        _Rule("ZZ(?=[AIO])", "S", "TS"),
        _Rule("(?<=[^T])ZZ?", "S", "TS", when=_Trait.SLAVIC),
        _Rule("ZZ?", "S"),
    ),
    # These bytes are C with cedilla and N with tilde in Latin-1. In UTF-8 they begin unrelated characters.
    "\xc7": (_Rule("\xc7", "S"),),
    "\xd1": (_Rule("\xd1", "N"),),
}


@cache
def _compiled(pattern: str) -> re.Pattern[bytes]:
    return re.compile(pattern.encode("latin-1"), re.DOTALL)


def _encode(word: bytes, rules: _Rules, length: int, traits: _Trait = _Trait.NONE) -> tuple[str, str]:
    """The first `length` characters of a word's primary and alternate codes."""
    primary = alternate = ""
    at = 0
    while at < len(word) and (len(primary) < length or len(alternate) < length):
        yield_point()
        end = at + 1
        for rule in rules.get(chr(word[at]), ()):
            if (found := _compiled(rule.pattern).match(word, at)) and rule.when in traits:
                # One code can stay short for the whole word, so the other must not grow meanwhile.
                primary = (primary + rule.code)[:length]
                alternate = (alternate + (rule.code if rule.alternate is None else rule.alternate))[:length]
                end = found.end()
                break
        at = end
    return primary, alternate


@implements("metaphone", since=ClusterVersion.V0_7)
def metaphone(text: str, length: int) -> str:
    """The Metaphone code, cut to `length` characters. Raises: 22023, 2200F."""
    if not text:
        return ""
    word = text[: METAPHONE_BYTES_MAX + 1].encode().upper()
    if len(word) > METAPHONE_BYTES_MAX:
        raise QueryError(f"argument exceeds the maximum length of {METAPHONE_BYTES_MAX} bytes", "22023")
    if length > METAPHONE_BYTES_MAX:
        raise QueryError(f"output exceeds the maximum length of {METAPHONE_BYTES_MAX} bytes", "22023")
    if length <= 0:
        raise QueryError("output cannot be empty string", "2200F")
    return _encode(_compiled("^[^A-Z]+").sub(b"", word), _METAPHONE, length)[0]


def _traits(word: bytes) -> _Trait:
    traits = _Trait.SLAVIC if b"W" in word or b"K" in word or b"CZ" in word else _Trait.NOT_SLAVIC
    if word.endswith((b"A", b"O", b"AS", b"OS")):
        traits |= _Trait.SPANISH_ENDING
    for trait, beginnings in _BEGINNINGS.items():
        if word.startswith(beginnings):
            traits |= trait
    return traits


def _double_metaphone(text: str) -> tuple[str, str]:
    word = sliced.joined([piece.encode().upper() for piece in sliced.slices(text, sliced.STRETCH)])
    return _encode(word, _DOUBLE_METAPHONE, DOUBLE_CODE_LENGTH, _traits(word))


@implements("dmetaphone", since=ClusterVersion.V0_7)
def dmetaphone(text: str) -> str:
    """The Double Metaphone code of the most likely pronunciation."""
    return _double_metaphone(text)[0]


@implements("dmetaphone_alt", since=ClusterVersion.V0_7)
def dmetaphone_alt(text: str) -> str:
    """The Double Metaphone code of the second pronunciation, or of the first if there is only one."""
    return _double_metaphone(text)[1]
