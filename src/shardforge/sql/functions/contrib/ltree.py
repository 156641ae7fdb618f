"""Functions and operators of extension ltree. A path is a string of labels separated by dots.

Source: PostgreSQL 15, contrib/ltree/{ltree_op,_ltree_op}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql.functions.comparison import ordered
from shardforge.sql.functions.regex.engines import matcher
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.contrib.ltree import holds, only_ascii, parse_path, query_pattern, text_query
from shardforge.sql.types.values import Array


def _labels(path: str) -> list[str]:
    return path.split(".") if path else []


def _dotted(path: str) -> str:
    """Return the path with a dot after each label."""
    return f"{path}." if path else ""


for _name, _compare in ordered():
    implements(f"ltree_{_name}")(_compare)


@implements("ltree_isparent")
def is_parent(path: str, other: str) -> bool:
    """Whether `other` equals `path` or is a descendant of it."""
    return _dotted(other).startswith(_dotted(path))


@implements("ltree_risparent")
def _is_below(path: str, other: str) -> bool:
    return is_parent(other, path)


def _joined(path: str, other: str) -> str:
    return sliced.enclosed("", (path, other), ".", "") if path and other else path or other


implements("ltree_addltree")(_joined)
implements("ltree_addtext")(lambda path, text: _joined(path, parse_path(text)))
implements("ltree_textadd")(lambda text, path: _joined(parse_path(text), path))
implements("ltree2text")(str)
implements("text2ltree")(parse_path)
implements("ltree_addtext_ascii")(lambda path, text: _joined(path, parse_path(only_ascii(text))))
implements("ltree_textadd_ascii")(lambda text, path: _joined(parse_path(only_ascii(text)), path))
implements("text2ltree_ascii")(lambda text: parse_path(only_ascii(text)))
implements("nlevel")(lambda path: len(_labels(path)))

# ---------------------------------------------------------------- parts


def _cut(labels: Sequence[str], start: int, end: int) -> str:
    if start < 0 or end < 0 or start >= len(labels) or start > end:
        raise QueryError("invalid positions", "22023")
    return ".".join(labels[start:end])


@implements("subltree")
def subltree(path: str, start: int, end: int) -> str:
    """Return the labels from `start` up to but excluding `end`. Raises: 22023."""
    return _cut(_labels(path), start, end)


@implements("subpath")
def subpath(path: str, offset: int, length: int | None = None) -> str:
    """Return the labels starting at an offset. Negative numbers count from the end. Raises: 22023."""
    labels = _labels(path)
    start = offset if offset >= 0 else len(labels) + offset
    if length is None:
        end = len(labels)
    else:
        end = start + length if length >= 0 else len(labels) + length
    return _cut(labels, start, end)


@implements("ltree_index")
def index(path: str, part: str, offset: int = 0) -> int:
    """The position of a subpath, searched from an offset; -1 when it is absent."""
    labels, wanted = _labels(path), _labels(part)
    start = offset if offset >= 0 else max(len(labels) + offset, 0)
    starts = range(start, len(labels) - len(wanted) + 1) if wanted else ()
    return next((at for at in starts if labels[at : at + len(wanted)] == wanted), -1)


@implements("lca")
def lca(*paths: str) -> str | None:
    """Return the longest common ancestor of the paths."""
    if not paths:
        return None
    label_lists = [_labels(path) for path in paths]
    if any(not labels for labels in label_lists):
        return None
    shared = 0
    shortest = min(map(len, label_lists)) - 1
    while shared < shortest and len({labels[shared] for labels in label_lists}) == 1:
        shared += 1
    return ".".join(label_lists[0][:shared])


implements("_lca")(lambda paths: lca(*filter(None, paths.elements)))

# ---------------------------------------------------------------- patterns


def _matches(path: str, query: str) -> bool:
    return matcher(rf"\A{query_pattern(query).pattern}\Z").holds(_dotted(path))


def _matches_any(path: str, queries: Array) -> bool:
    return any(query is not None and _matches(path, query) for query in queries.elements)


def _matches_text_query(path: str, query: str) -> bool:
    return holds(text_query(query), _dotted(path))


def _register_operator(name: str, commutator: str, test: Callable[[str, Any], bool]) -> None:
    """Register an operator, its commutator, and the variants of both for an array of paths."""
    implements(name)(test)
    implements(commutator)(lambda query, path: test(path, query))
    any_of = _any(test)
    implements(f"_{name}")(any_of)
    implements(f"_{commutator}")(lambda query, paths: any_of(paths, query))


def _any(test: Callable[[str, Any], bool]) -> Callable[[Array, Any], bool]:
    return lambda paths, other: any(path is not None and test(path, other) for path in paths.elements)


def _first(test: Callable[[str, Any], bool]) -> Callable[[Array, Any], str | None]:
    return lambda paths, other: next(
        (path for path in paths.elements if path is not None and test(path, other)),
        None,
    )


_register_operator("ltq_regex", "ltq_rregex", _matches)
_register_operator("lt_q_regex", "lt_q_rregex", _matches_any)
_register_operator("ltxtq_exec", "ltxtq_rexec", _matches_text_query)
implements("_ltree_isparent")(_any(is_parent))
implements("_ltree_r_isparent")(lambda other, paths: _any(is_parent)(paths, other))
implements("_ltree_risparent")(_any(_is_below))
implements("_ltree_r_risparent")(lambda other, paths: _any(_is_below)(paths, other))
implements("_ltree_extract_isparent")(_first(is_parent))
implements("_ltree_extract_risparent")(_first(_is_below))
implements("_ltq_extract_regex")(_first(_matches))
implements("_ltxtq_extract_exec")(_first(_matches_text_query))
