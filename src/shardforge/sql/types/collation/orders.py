"""The names of orders, and the key of a text in each.

    ""             the order of bytes, which needs no keys
    glibc-2.36     the table of `weights`
    de-AT          a locale of ICU
    libc:sv-SE     a locale of the C library with an order of its own, for which ICU's stands in
    =de-u-ks-...   a nondeterministic order of ICU: texts that it does not tell apart have the same key

What stores keys *records* their order. That puts the version of ICU's rules and a digest of its keys before the name:
`153.128..4711:de-AT`. Release 0.4.0 takes both numbers for a version that it lacks, so it makes no wrong key from them.
A descriptor has the digest in a field of its own, which that release ignores: see `with_digest`.

Invariant: a recorded order gives the same keys on every node, or none.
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
    """The parts of an order's name. The first two are empty unless it is recorded."""

    version: str
    digest: str
    plain: str
    locale: str
    deterministic: bool

    def text(self) -> str:
        """The name."""
        if not self.version:
            return self.plain
        return f"{self.version}{'..' * bool(self.digest)}{self.digest}{':' * self.deterministic}{self.plain}"


@cache
def _name(order: str) -> _Name:
    parts = _NAME.fullmatch(order)
    assert parts is not None, "every text matches"
    version, digest, plain, loose, locale = parts.groups("")
    return _Name(version, digest, plain, locale, not loose)


@cache
def _library(order: str) -> icu.Library | None:
    """The library that makes the keys of an order of ICU; None if this node lacks it, or no digest tells which."""
    name = _name(order)
    if not name.version:
        return icu.preferred()
    for library in icu.libraries() if name.digest else ():
        if digest_by(order, library) == name.digest:
            return library
    return None


def is_of_icu(order: str) -> bool:
    """Whether the keys of an order come from the library ICU."""
    return order not in ("", WEIGHTS)


def is_deterministic(order: str) -> bool:
    """Whether only texts with the same bytes are equal in an order."""
    return _name(order).deterministic


def version_of(order: str) -> str:
    """The version of the rules of an order of ICU. Raises: 0A000, 22023."""
    return icu.rules_version(icu.preferred(), _name(order).locale)


def unrecorded(order: str) -> str:
    """The name of an order without its version and digest."""
    return _name(order).plain


@cache
def recorded(order: str) -> str:
    """The name under which an order gives the same keys for ever. Raises: 0A000, 22023."""
    name = _name(order)
    if name.version or not is_of_icu(order):
        return order
    return name._replace(version=version_of(order), digest=icu.digest(icu.preferred(), name.locale)).text()


def without_digest(order: str) -> tuple[str, str]:
    """A recorded order as a descriptor has it: with its version alone, and the digest apart."""
    name = _name(order)
    return name._replace(digest="").text(), name.digest


@cache
def with_digest(order: str, digest: str) -> str:
    """The recorded order from the two fields of a descriptor.

    Earlier releases stored no digest. They took a deterministic order from the pinned library wherever that was there.
    """
    name = _name(order)
    if name.version and not digest and not was_of_system(order):
        digest = digest_by(order, icu.preferred())
    return name._replace(digest=digest).text()


def was_of_system(order: str) -> bool:
    """Whether releases up to 0.4.0 took an order from the system's library on this platform."""
    return is_of_icu(order) and (not is_deterministic(order) or icu.pinned() is None)


def lacks_digest(order: str) -> bool:
    """Whether a recorded order leaves open which library has made its keys. Libraries can share a version."""
    name = _name(order)
    return bool(name.version) and not name.digest


def digest_by(order: str, library: icu.Library) -> str:
    """The digest that a library has for a recorded order; "" if its rules have another version."""
    name = _name(order)
    return icu.digest(library, name.locale) if icu.has_rules(library, name.locale, name.version) else ""


def is_available(order: str) -> bool:
    """Whether this node can make the keys of a recorded order."""
    return not is_of_icu(order) or _library(order) is not None


def is_current(order: str) -> bool:
    """Whether a recorded order is the one that this node gives to new keys."""
    return not is_of_icu(order) or (is_available(order) and _library(order) == icu.preferred())


def text_key(order: str) -> Callable[[str], bytes]:
    """A function from texts to their keys. If the order is not available, that function raises 0A000."""
    if order == WEIGHTS:
        return weights().key
    name, library = _name(order), _library(order)
    if library is not None:
        return icu.key_function(library, name.locale, deterministic=name.deterministic)

    def refuse(text: str) -> bytes:
        raise QueryError(
            f'stored keys have the order of "{name.locale}" by a library ICU that this node lacks',
            "0A000",
            detail=f"Its rules have version {name.version}. Libraries with the same version can make different keys.",
            hint="REINDEX the table. Or install the library that has made the keys, and restart the node.",
        )

    return refuse


def key_text(order: str) -> Callable[[bytes], str]:
    """A function from the keys of a deterministic order back to their texts."""
    return weights().text if order == WEIGHTS else lambda key: key.partition(b"\0")[2].decode()


def case_locale(order: str) -> str:
    """The locale of ICU whose upper and lower cases go with an order; "" for those of `letters`."""
    locale = _name(order).locale
    return "" if order == WEIGHTS or (order.startswith(FOR_LIBC) and not icu.has_dotless_i(locale)) else locale


def label(order: str) -> str:
    """The name of a collation that has an order, for EXPLAIN."""
    return "en_US" if order == WEIGHTS else f"{_name(order).locale}-x-icu"
