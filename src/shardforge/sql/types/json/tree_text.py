"""Formats a jsonb tree as text. PURE.

This module is written for mypyc, which would treat a `LongObject` as the empty dictionary that it derives from. Only
exact dictionaries and lists are therefore typed as such.
"""

from __future__ import annotations

import sys
from decimal import Decimal
from functools import partial
from itertools import starmap
from typing import Any

from shardforge.encoding.json_texts import json_string
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.sql.types.json.trees import members_of


def format_tree(tree: Any) -> str:
    """The text of a tree, as jsonb's output function writes it. Raises: RecursionError."""
    return _text(sys.getrecursionlimit(), tree)


def _text(levels: int, tree: Any) -> str:
    """Format a subtree. `levels` is the remaining depth, because compiled code has no recursion limit."""
    if isinstance(tree, str):
        return json_string(tree)
    if tree is None:
        return "null"
    if isinstance(tree, bool):
        return "true" if tree else "false"
    if isinstance(tree, Decimal):
        text = str(tree)
        return format(tree, "f") if "E" in text else text
    if not levels:
        raise RecursionError
    yield_point()
    levels -= 1
    if type(tree) is dict and len(tree) <= ROWS:
        return sliced.enclosed("{", [_member(levels, key, item) for key, item in tree.items()], ", ", "}")
    if type(tree) is list and len(tree) <= ROWS:
        return sliced.enclosed("[", [_text(levels, item) for item in tree], ", ", "]")
    return _long_text(levels, tree, isinstance(tree, dict))


def _member(levels: int, key: str, item: Any) -> str:
    return f"{json_string(key)}: {_text(levels, item)}"


def _long_text(levels: int, tree: Any, is_object: bool) -> str:
    if is_object:
        return sliced.enclosed("{", frozen(starmap(partial(_member, levels), members_of(tree))), ", ", "}")
    return sliced.enclosed("[", frozen(map(partial(_text, levels), each(tree))), ", ", "]")
