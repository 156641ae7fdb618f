"""The comparison of an application's HTTP answers on PostgreSQL with those on ShardForge.

Times and ports are masked. A random id is named after the place where it first appeared, so an answer that lists other
objects, or the same ones in another order, still differs.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

_ID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[$!][\w-]{43}")
"""A UUID, or the id of an event or a room in Matrix."""
_TIME = re.compile(r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:\d\d)?)?")
_PORT = re.compile(r"(?<=127\.0\.0\.1:)\d+")


class Answer(NamedTuple):
    """The address after any redirects, the status, and the body as parsed JSON or as text."""

    url: str
    status: int
    body: Any


def masked(value: Any, fields: Collection[str]) -> Any:
    """A JSON value with these fields masked at any depth. A null stays a null."""
    if isinstance(value, list):
        return [masked(item, fields) for item in value]
    if isinstance(value, dict):
        return {
            key: "<masked>" if key in fields and item is not None else masked(item, fields)
            for key, item in value.items()
        }
    return value


def _named(text: str, names: dict[str, str]) -> str:
    """A JSON text with names in place of the ids that have one, and with its keys sorted."""
    text = _ID.sub(lambda found: names.get(found[0], found[0]), text)
    return json.dumps(json.loads(text), ensure_ascii=False, sort_keys=True)


def _texts(answers: Sequence[Answer]) -> Iterator[str]:
    """Each answer as a text that is the same in every run."""
    names: dict[str, str] = {}
    for n, answer in enumerate(answers):
        # Known ids get their names first: as keys they decide the order in which the new ones are met.
        text = _named(json.dumps(answer, ensure_ascii=False), names)
        names |= {found: f"<id {n}.{k}>" for k, found in enumerate(dict.fromkeys(_ID.findall(text)))}
        yield _PORT.sub("<port>", _TIME.sub("<time>", _named(text, names)))


def differences(theirs: Sequence[Answer], ours: Sequence[Answer]) -> list[str]:
    """For each answer that differs, its address and the text around its first difference."""
    found = []
    if len(theirs) != len(ours):
        found.append(f"{len(theirs)} answers on PostgreSQL, {len(ours)} on ShardForge")
    for n, (wanted, got) in enumerate(zip(_texts(theirs), _texts(ours), strict=False)):
        if wanted != got:
            at = next(k for k, (a, b) in enumerate(zip(wanted, got, strict=False)) if a != b)
            around = slice(max(0, at - 80), at + 80)
            found.append(f"answer {n}, {ours[n].url}\n  PostgreSQL: {wanted[around]}\n  ShardForge: {got[around]}")
    return found
