"""Formats text, hstore and tsvector values as JSON, the form in which rows and keys store the latter two. PURE.

Long values are formatted in chunks, so that the caller can yield to the event loop.
"""

from __future__ import annotations

import json
from json.encoder import encode_basestring
from typing import Any

from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import STRETCH
from shardforge.scheduler.yielding import parts


def json_string(text: str) -> str:
    """A text as a JSON string."""
    return encode_basestring(text) if len(text) <= STRETCH else sliced.quoted(text, encode_basestring)


def pairs_text(pairs: Any) -> str:
    """An hstore as JSON. Rows store this text, and it sorts in the same order as the values."""
    texts: list[str] = []
    for part in parts(pairs):
        items = [f"[{json_string(key)}, {'null' if item is None else json_string(item)}]" for key, item in part]
        texts.append(sliced.enclosed("", items, ", ", ""))
    return sliced.enclosed("[", texts, ", ", "]")


def lexemes_text(vector: Any, comma: str = ", ") -> str:
    """A tsvector as JSON."""
    texts = [json.dumps(tuple(part), ensure_ascii=False, separators=(comma, ":"))[1:-1] for part in parts(vector)]
    return sliced.enclosed("[", texts, comma, "]")
