"""Guesses what a table or a column is for, from the English words in its name. PURE.

Foreign keys alone cannot tell a tenant from a user or a currency, because many tables refer to each of them.
"""

from __future__ import annotations

import re
from enum import Enum
from functools import lru_cache
from typing import Final


class Kind(Enum):
    """What the rows of a table probably are. The value weighs the evidence that they are the tenants."""

    TENANT = 8.0
    CUSTOMER = 3.0
    """Tenants in many applications, but a tenant's own data in many others."""
    UNKNOWN = 1.0
    PERSON = 0.75
    LOOKUP = 0.0


_WORDS: Final = {
    Kind.TENANT: "tenant org workspace company",
    Kind.CUSTOMER: "account business client customer merchant realm shop site store team",
    Kind.PERSON: "admin employee member people person profile staff user",
    Kind.LOOKUP: """
        category city color contenttype country currency kind label language level locale permission plan priority
        product region role state status tag tier timezone type unit""",
}
_KINDS: Final = {word: kind for kind, words in _WORDS.items() for word in words.split()}
_SYNONYMS: Final = {"organization": "org", "organisation": "org"}
_KEY_WORDS: Final = frozenset({"id", "uuid", "guid", "key", "pk", "fk", "code", "slug"})
_PREFERENCES: Final = frozenset({"active", "current", "default", "last", "preferred", "previous", "selected"})
_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[^\W\dA-Z_]+|\d+")
_PLURALS: Final = (("ies", "y"), ("sses", "ss"), ("uses", "us"), ("ches", "ch"), ("ss", "ss"), ("us", "us"), ("s", ""))

type Stem = tuple[str, ...]


@lru_cache(maxsize=1 << 16)
def stem_of(name: str) -> Stem:
    """The words of a name in the singular, without a final one like `id`: `organizations` and `orgId` are equal."""
    words = [_singular(word.lower()) for word in _WORD.findall(name)]
    return tuple(words[:-1] if is_key_name(name) else words)


def _singular(word: str) -> str:
    plural, singular = next(((plural, singular) for plural, singular in _PLURALS if word.endswith(plural)), ("", ""))
    word = word.removesuffix(plural) + singular
    return _SYNONYMS.get(word, word)


def is_key_name(column: str) -> bool:
    """Whether a name ends with a word like `id`."""
    return any(word.lower() in _KEY_WORDS for word in _WORD.findall(column)[-1:])


def kind_of(stem: Stem) -> Kind:
    """Classify a name by its last word, since Django puts the name of the application first."""
    return _KINDS.get(stem[-1], Kind.UNKNOWN) if stem else Kind.UNKNOWN


def is_named_after(column: str, table: str) -> bool:
    """Whether a column's name only says what it refers to, like `org_id` for `core_organization`."""
    stem = stem_of(column)
    return bool(stem) and stem_of(table)[-len(stem) :] == stem


def names_tenant(column: str) -> bool:
    """Whether a column's name is only a word for the tenant, like `tenant_id`."""
    stem = stem_of(column)
    return len(stem) == 1 and kind_of(stem) is Kind.TENANT


def is_incidental(column: str) -> bool:
    """Whether a column records an actor or a preference, like `updated_by_id` or `last_org_id`, and not an owner."""
    stem = stem_of(column)
    return len(stem) > 1 and (stem[-1] == "by" or stem[0] in _PREFERENCES)
