"""Derives an index range from the literal prefix of a LIKE pattern, a regular expression or a starts_with argument.

`name LIKE 'abc%'` can match only texts from 'abc' up to 'abd'. If the pattern is a parameter, a `PrefixBound` computes
each end of the range at run time.
"""

from __future__ import annotations

import re
import sys
from dataclasses import dataclass
from functools import cache
from typing import Final, Literal, cast

from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.keyspace import Beginning
from shardforge.sql.functions.regex.outline import without_groups
from shardforge.sql.functions.regex.translate import is_valid
from shardforge.sql.types import oids
from shardforge.sql.types.collation.weights import weights

_PREFIX_MAX: Final = 256
"""The number of pattern characters that are examined. More would hardly narrow the range."""
_LITERAL: Final = re.compile(r"(?:[^%_\\]|\\.)*", re.DOTALL)
_REGEX_LITERAL: Final = re.compile(r"(?:(?:[^\\.\[\](){}^$*+?]|\\[ -/:-@\[-`{-~])(?![*?{]|\(\?#))*")
"""Matches literal characters that are not optional. A regex comment is excluded, since a quantifier may follow it."""
_REGEX_START: Final = re.compile(r"\^\((?:\?:)?(?=[^()]*\)\$\Z)|\^|\\A")
"""Matches a start anchor, optionally with a group around the rest, as SIMILAR TO and psql generate."""
_CONTROLS: Final = "".join(map(chr, range(ord(" ") + 1)))
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_UNIVERSAL: Final = ("%", "%%")
"""The LIKE patterns that applications send for no filter. The second results from an empty search term."""
_SURROGATES: Final = range(0xD800, 0xE000)

type Syntax = Literal["plain", "like", "regex"]
_SYNTAXES: Final[dict[str, Syntax]] = {"text_starts_with": "plain", "textlike": "like", "textregexeq": "regex"}


def _prefix_of(pattern: str, syntax: Syntax) -> str:
    """Return the prefix with which all matches of a pattern begin."""
    if syntax == "plain":
        return pattern[:_PREFIX_MAX]
    if syntax == "like":
        literal = _LITERAL.match(pattern, 0, _PREFIX_MAX)
    elif "|" not in (plain := without_groups(pattern)) and (start := _REGEX_START.match(plain)) and is_valid(pattern):
        literal = _REGEX_LITERAL.match(plain, start.end(), _PREFIX_MAX)
    else:
        return ""
    assert literal is not None, "the empty text matches"
    prefix = _ESCAPE.sub(r"\1", literal[0])
    is_truncated = syntax == "regex" and len(pattern) > _PREFIX_MAX  # the unexamined rest may start with a quantifier
    return prefix[:-1] if is_truncated else prefix


@dataclass(frozen=True, slots=True)
class PrefixBound:
    """The lower or upper bound of a pattern's prefix range. It is NULL for a pattern without a prefix."""

    arg: Expression
    syntax: Syntax
    upper: bool
    weighed: bool
    """Whether keys are ordered by the collation weight table. Both bounds are then the letters of the prefix."""
    padded: bool
    """Whether the texts are of type char(n), whose keys omit trailing blanks."""
    type: int = oids.TEXT
    typmod: int = -1

    def of(self, pattern: str) -> str | Beginning | None:
        """Compute the bound for one pattern."""
        prefix = _prefix_of(pattern, self.syntax)
        if self.padded:
            prefix = prefix.rstrip(_CONTROLS)  # so that neither bound ends with a blank
        if self.weighed:
            letters = weights().beginning(prefix)
            return Beginning(letters) if letters else None
        prefix = prefix.rstrip(chr(sys.maxunicode))  # the highest code point has no successor
        if not prefix or not self.upper:
            return prefix or None
        following = ord(prefix[-1]) + 1
        return prefix[:-1] + chr(_SURROGATES.stop if following in _SURROGATES else following)


def prefix_bounds(condition: tree.Call, *, weighed: bool) -> tuple[Expression, Expression] | None:
    """Return bounds on the texts that can match LIKE, `~` or starts_with. They are folded to constants if possible."""
    row, pattern = pgdata.proc_by_oid(pgdata.without_ctype(condition.proc)), condition.args[1]
    if row is None or row.prosrc not in _SYNTAXES or pgdata.extension_of(row.oid):  # citext has its own functions
        return None
    padded = condition.args[0].type == oids.BPCHAR
    low, high = (PrefixBound(pattern, _SYNTAXES[row.prosrc], upper, weighed, padded) for upper in (False, True))
    if isinstance(pattern, tree.Const) and (pattern.value is None or low.of(pattern.value) is None):
        return None
    if weighed or not isinstance(pattern, tree.Const):
        return cast("Expression", low), cast("Expression", high)
    return tree.Const(low.of(pattern.value), oids.TEXT), tree.Const(high.of(pattern.value), oids.TEXT)


@cache
def _senses() -> dict[int, bool]:
    senses = {name: not name.startswith("!") for name in ("~~", "~~*", "~", "~*", "^@", "!~~", "!~~*", "!~", "!~*")}
    operators = [(row, sense) for name, sense in senses.items() for row in pgdata.operators_named(name)]
    return {row.oprcode: sense for row, sense in operators if row.oprright == oids.TEXT}


def pattern_sense(proc: int) -> bool | None:
    """Return True for a function that matches text with a pattern, False for its negation, and None for any other."""
    return _senses().get(pgdata.without_ctype(proc))


def universal_guard(condition: Expression) -> Expression | None:
    """For LIKE or ILIKE, return a guard under which the pattern matches every text."""
    if not isinstance(condition, tree.Call) or not condition.name.endswith("like") or not pattern_sense(condition.proc):
        return None
    tests = (tree.Call(_text_equal(), (condition.args[1], tree.Const(one, oids.TEXT)), oids.BOOL) for one in _UNIVERSAL)
    return tree.BoolOp("or", tuple(tests))


def matches_everything(match: tree.Call) -> bool:
    """Whether the pattern of LIKE, ILIKE or their negation is a constant that matches every text."""
    pattern = match.args[1]
    return isinstance(pattern, tree.Const) and match.name.endswith("like") and pattern.value in _UNIVERSAL


@cache
def _text_equal() -> int:
    return next(row.oprcode for row in pgdata.operators_named("=") if row.oprleft == row.oprright == oids.TEXT)
