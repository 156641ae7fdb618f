"""Lists the immutable functions whose results have changed (docs/internals/semantics.md). PURE.

Indexes, generated columns and partition keys store such results, which a change makes outdated. When you change what an
immutable function returns, add an entry to `RESULT_CHANGES`, and the objects that call it are recomputed. A change from
an error to a value needs no entry, because no result was stored.

A revision identifies a release by its cluster version, such as 7 for 0.7.0. `staleness` compares the entries with the
revision and the reported PostgreSQL version under which each object was computed.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.catalog.indexes import may_hold_citext
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array

Application = tree.Call | tree.ScalarArrayOp


@dataclass(frozen=True, eq=False)
class ResultChange:
    """One change of results, introduced by a release or by the PostgreSQL version that a database reports."""

    functions: str
    """A regular expression for the names of the functions. An operator counts as its function."""
    in_bodies: tuple[str, ...]
    """Regular expressions that must all match the text of a user-defined function for it to be affected.

    Bodies are bound only when they run, so only their text can be checked. The searched text also includes the bodies
    of the functions that it calls, and words for the call's collation, types and constants.
    """
    _: KW_ONLY
    revision: int = 0
    """The first revision with the new results."""
    postgresql_version: int = 0
    """Alternatively, the first reported PostgreSQL version with the new results."""
    when: Callable[[Application], bool] = lambda _call: True
    is_rare: bool = False
    """Whether only unusual values are affected. If so, an affected index stays in use while it is rebuilt."""
    is_reproducible: bool = False
    """Whether `staleness.as_recorded` can reproduce the old results for a direct call."""

    def affects_call(self, name: str, call: Application) -> bool:
        """Whether it changes the results of a call of a built-in function."""
        return re.fullmatch(self.functions, name) is not None and self.when(call)

    def affects_text(self, text: str) -> bool:
        """Whether it may change the results of a user-defined function with this text."""
        return all(re.search(pattern, text, re.IGNORECASE) for pattern in self.in_bodies)


def _may_extract_quarter(call: Application) -> bool:
    if not isinstance(call, tree.Call) or call.args[1].type != oids.INTERVAL:
        return False
    unit = call.args[0]
    return not isinstance(unit, tree.Const) or str(unit.value).lower() in ("quarter", "qtr")


def _has_own_ctype(call: Application) -> bool:
    return pgdata.without_ctype(call.proc) != call.proc


def _takes_citext(call: Application) -> bool:
    args = call.args if isinstance(call, tree.Call) else (call.left,)
    return any(may_hold_citext(arg.type) for arg in args)


def _may_have_backreference(call: Application) -> bool:
    pattern = call.args[1] if isinstance(call, tree.Call) else call.array
    if not isinstance(pattern, tree.Const):
        return pattern.type != oids.INT4  # substring also takes a position
    texts = pattern.value.elements if isinstance(pattern.value, Array) else (pattern.value,)
    return any(re.search(_BACKREFERENCE, str(text)) for text in texts)


_BACKREFERENCE: Final = r"\\[1-9]"
_CLASSIFYING: Final = r"\b(lower|upper|initcap|casefold|ilike|similar|substring|regexp_\w+)\b|~"

RESULT_CHANGES: Final = (
    # Case mappings and letter classes used to come from the Python interpreter's Unicode tables.
    ResultChange(r"lower|upper|initcap|substring|\w*regex\w*|\w+icn?like", (_CLASSIFYING,), revision=3, is_rare=True),
    # Collations used not to apply in records, %TYPE variables and SQL-standard bodies. No built-in call is affected.
    ResultChange(r"", (r"\bcollate\b",), revision=5, is_rare=True),
    # The ranking of prefixes and phrases changed, as did the sort order of tsvector.
    ResultChange(r"ts_rank(_cd)?|tsvector_(lt|le|gt|ge|cmp)", (r"ts_rank",), revision=6),
    # Text search folds U+0130 to i, and uses its own stemmers.
    ResultChange(
        r"\w*to_ts(vector|query)|ts_(match_t[tq]|headline|lexize)",
        (r"to_ts(vector|query)|ts_(headline|lexize)|@@",),
        revision=7,
    ),
    # Trigrams also fold U+0130 to i, and their words include vowel signs.
    ResultChange(r"\w*similarity\w*|show_trgm", (r"similarity|show_trgm",), revision=7),
    # citext also folds U+0130 to i.
    ResultChange(r".*", (r"citext",), revision=7, when=_takes_citext, is_rare=True),
    # Under COLLATE "C", only ASCII characters are letters. ILIKE follows Turkish rules in table definitions too.
    ResultChange(r".*", (_CLASSIFYING, r"\bcollate\b"), revision=7, when=_has_own_ctype, is_reproducible=True),
    # A backreference to a repeated or optional group follows PostgreSQL's rules.
    ResultChange(
        r"substring|\w*regex\w*", (_CLASSIFYING, _BACKREFERENCE), revision=7, when=_may_have_backreference, is_rare=True
    ),
    # BETWEEN compares row constructors field by field. A table's own expressions always did, so only bodies changed.
    ResultChange(
        r"", (r"\)\s*(not\s+)?between\b", r"\b(between|a?symmetric|and)\s*(row\s*)?\("), revision=7, is_rare=True
    ),
    # Negative intervals have negative quarters.
    ResultChange(
        r"extract|date_part",
        (r"extract|date_part", r"quarter|qtr|date_part\s*\(\s*[^\s']"),  # a non-literal unit could be any unit
        postgresql_version=18,
        when=_may_extract_quarter,
        is_reproducible=True,
    ),
)
