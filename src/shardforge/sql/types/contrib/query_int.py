"""query_int of extension intarray: a condition on an array's members, such as `1 & (2 | !3)`.

Its grammar and text form are those of ltxtquery, with numbers instead of words.

Source: PostgreSQL 15, contrib/intarray/_int_bool.c.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from shardforge.encoding.storedtypes import StoredForm
from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, plain
from shardforge.sql.types.contrib.ltree import shown, text_query
from shardforge.sql.types.strings import same
from shardforge.sql.types.tokens import check_short

_TOKEN: Final = re.compile(r"\s*(?:([&|!()])|(-?(?:0|[1-9][0-9]{0,9}))())", re.ASCII)
_NUMBER: Final = re.compile(r"-?[0-9]+")


@lru_cache(maxsize=256)
def query_tree(text: str) -> tuple[Any, ...]:
    """Parse a query into a tree in the form of `ltree.text_query`. Raises: 42601."""
    check_short(text, "the query")
    try:
        tree = text_query(text, _TOKEN)
    except QueryError:
        tree = ()
    if not tree or not all(-(1 << 31) <= int(number) < 1 << 31 for number in _NUMBER.findall(text)):
        raise QueryError("syntax error", "42601")
    return tree


def _no_binary_form(value: Any) -> Any:
    raise QueryError("no binary form is available for type query_int", "42883")


CODECS = (
    Codec(
        oids.QUERY_INT,
        plain(lambda text: shown(query_tree(text))),
        plain(same),
        plain(_no_binary_form),
        plain(_no_binary_form),
        stored=StoredForm("text"),
    ),
)
