"""Formats texts and tsvector values as JSON, the form in which rows and keys store a tsvector. PURE.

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


def lexemes_text(vector: Any, comma: str = ", ") -> str:
    """A tsvector as JSON."""
    texts = [json.dumps(tuple(part), ensure_ascii=False, separators=(comma, ":"))[1:-1] for part in parts(vector)]
    return sliced.enclosed("[", texts, comma, "]")
