"""Parses the names of orders (text orderings), and computes the sort key of a text in each.

    ""             byte order, which needs no keys
    glibc-2.36     the table in `weights`
    de-AT          an ICU locale
    libc:sv-SE     a C library locale with its own order, for which ICU's is substituted
    =de-u-ks-...   a nondeterministic ICU order: texts that compare equal have the same key

Different ICU libraries can produce different keys. An object that stores keys, such as an index, therefore uses a
*recorded* order, whose name identifies the library: `153.128..4711:de-AT`. The prefix is the version of ICU's rules and
a digest of the library's keys. Release 0.4.0 parses both numbers as one unknown version, so it never generates wrong
keys from them. A catalog descriptor stores the digest in a separate field, which that release ignores: see
`with_digest`.

Invariant: a recorded order produces either the same keys on every node, or no keys at all.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.types.collation import icu
from shardforge.sql.types.collation.weights import WEIGHTS, weights

NONDETERMINISTIC: Final = "="
FOR_LIBC: Final = "libc:"
_NAME: Final = re.compile(rf"(?:(\d+(?:\.\d+)*)(?:\.\.(\d+))?(?::|(?==)))?((=)?(?:{FOR_LIBC})?(.*))", re.DOTALL)


class _Name(NamedTuple):
    """The parts of an order's name. `version` and `digest` are empty unless the order is recorded."""

    version: str
    digest: str
    plain: str
    locale: str
    deterministic: bool

    def text(self) -> str:
        """Assemble the name."""
        if not self.version:
            return self.plain
        return f"{self.version}{'..' * bool(self.digest)}{self.digest}{':' * self.deterministic}{self.plain}"


@cache
def _name(order: str) -> _Name:
    parts = _NAME.fullmatch(order)
    assert parts is not None, "every text matches"
    version, digest, plain, nondeterministic, locale = parts.groups("")
    return _Name(version, digest, plain, locale, not nondeterministic)


@cache
def _library(order: str) -> icu.Library | None:
    """Return the library for an ICU order. None if the order is recorded without a digest, or this node lacks it."""
    name = _name(order)
    if not name.version:
        return icu.preferred()
    for library in icu.libraries() if name.digest else ():
        if library_digest(order, library) == name.digest:
            return library
    return None


def is_icu_order(order: str) -> bool:
    """Whether an order's keys come from ICU."""
    return order not in ("", WEIGHTS)


def is_deterministic(order: str) -> bool:
    """Whether only texts with the same bytes are equal in an order."""
    return _name(order).deterministic


def version_of(order: str) -> str:
    """Return the collation rules version of an ICU order. Raises: 0A000, 22023."""
    return icu.rules_version(icu.preferred(), _name(order).locale)


def unrecorded(order: str) -> str:
    """The name of an order without its version and digest."""
    return _name(order).plain


@cache
def recorded(order: str) -> str:
    """Return the order's name pinned to the current library, so that its keys never change. Raises: 0A000, 22023."""
    name = _name(order)
    if name.version or not is_icu_order(order):
        return order
    return name._replace(version=version_of(order), digest=icu.digest(icu.preferred(), name.locale)).text()


def without_digest(order: str) -> tuple[str, str]:
    """Split a recorded order into the two descriptor fields: the name with its version, and the digest."""
    name = _name(order)
    return name._replace(digest="").text(), name.digest


@cache
def with_digest(order: str, digest: str) -> str:
    """Rebuild a recorded order from the two fields of a descriptor.

    Earlier releases stored no digest. For a deterministic order they used the pinned library wherever it was available.
    """
    name = _name(order)
    if name.version and not digest and not was_of_system(order):
        digest = library_digest(order, icu.preferred())
    return name._replace(digest=digest).text()


def was_of_system(order: str) -> bool:
    """Whether releases up to 0.4.0 used the system's library for this order on this platform."""
    return is_icu_order(order) and (not is_deterministic(order) or icu.pinned() is None)


def lacks_digest(order: str) -> bool:
    """Whether a recorded order has a version but no digest, which is not enough to identify its library."""
    name = _name(order)
    return bool(name.version) and not name.digest


def library_digest(order: str, library: icu.Library) -> str:
    """Return a library's digest for a recorded order, or "" if its rules have a different version."""
    name = _name(order)
    return icu.digest(library, name.locale) if icu.has_rules(library, name.locale, name.version) else ""


def is_available(order: str) -> bool:
    """Whether this node can compute the keys of a recorded order."""
    return not is_icu_order(order) or _library(order) is not None


def is_current(order: str) -> bool:
    """Whether a recorded order is the one that this node would record for new keys."""
    return not is_icu_order(order) or (is_available(order) and _library(order) == icu.preferred())


def text_key(order: str) -> Callable[[str], bytes]:
    """Return a function from texts to their keys. If the order is unavailable, that function raises 0A000."""
    if order == WEIGHTS:
        return weights().key
    name, library = _name(order), _library(order)
    if library is not None:
        return icu.key_function(library, name.locale, deterministic=name.deterministic)

    def refuse(text: str) -> bytes:
        raise QueryError(
            f'stored keys for locale "{name.locale}" were built with an ICU library that this node lacks',
            "0A000",
            detail=f"Its collation version is {name.version}. Libraries of one version can produce different keys.",
            hint="REINDEX the table, or install the library that built the keys and restart the node.",
        )

    return refuse


def key_text(order: str) -> Callable[[bytes], str]:
    """A function from the keys of a deterministic order back to their texts."""
    return weights().text if order == WEIGHTS else lambda key: key.partition(b"\0")[2].decode()


def case_locale(order: str) -> str:
    """Return the ICU locale for an order's case mapping, or "" to use the mapping in `letters`."""
    locale = _name(order).locale
    return "" if order == WEIGHTS or (order.startswith(FOR_LIBC) and not icu.has_dotless_i(locale)) else locale


def label(order: str) -> str:
    """Return the name of a collation with this order, for EXPLAIN."""
    return "en_US" if order == WEIGHTS else f"{_name(order).locale}-x-icu"
