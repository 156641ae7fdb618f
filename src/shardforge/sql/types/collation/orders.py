"""The names of orders, and the key of a text in each.

    ""             the order of bytes, which needs no keys
    glibc-2.36     the table of `weights`
    de-AT          a locale of ICU
    libc:sv-SE     a locale of the C library with an order of its own, for which ICU's stands in
    =de-u-ks-...   a nondeterministic order of ICU: texts that it does not tell apart have the same key

What stores keys *records* their order. That puts the version of ICU's rules before the name: `153.120:de-AT`.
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
_NAME: Final = re.compile(rf"(?:([\d.]+)(?::|(?==)))?(=)?(?:{FOR_LIBC})?(.*)", re.DOTALL)


class _Rules(NamedTuple):
    """An order of ICU. `library` is None if this node has none with the recorded version."""

    library: icu.Library | None
    version: str
    locale: str
    deterministic: bool


@cache
def _rules(order: str) -> _Rules:
    parts = _NAME.fullmatch(order)
    assert parts is not None, "every text matches"
    version, loose, locale = parts.groups()
    if version:
        library = next((one for one in icu.libraries() if icu.rules_version(one, locale) == version), None)
        return _Rules(library, version, locale, not loose)
    # Unique indexes of older releases have the system's idea of which texts are equal, and queries must share it.
    library = icu.preferred(system_first=bool(loose))
    return _Rules(library, icu.rules_version(library, locale), locale, not loose)


def is_deterministic(order: str) -> bool:
    """Whether only texts with the same bytes are equal in an order that is not recorded."""
    return not order.startswith(NONDETERMINISTIC)


def version_of(order: str) -> str:
    """The version of the rules of an order of ICU. Raises: 0A000, 22023."""
    return _rules(order).version


def recorded(order: str) -> str:
    """The name under which an order gives the same keys for ever. Raises: 0A000."""
    if order in ("", WEIGHTS):
        return order
    return f"{version_of(order)}{':' if is_deterministic(order) else ''}{order}"


def is_available(order: str) -> bool:
    """Whether this node can make the keys of a recorded order."""
    return order in ("", WEIGHTS) or _rules(order).library is not None


def text_key(order: str) -> Callable[[str], bytes]:
    """A function from texts to their keys. If the order is not available, that function raises 0A000."""
    if order == WEIGHTS:
        return weights().key
    library, version, locale, deterministic = _rules(order)
    if library is not None:
        return icu.key_function(library, locale, deterministic=deterministic)

    def refuse(text: str) -> bytes:
        raise QueryError(
            f'stored keys have the order of "{locale}" by version {version} of ICU\'s rules, which this node lacks',
            "0A000",
            hint="REINDEX the table once all nodes have the same version.",
        )

    return refuse


def key_text(order: str) -> Callable[[bytes], str]:
    """A function from the keys of a deterministic order back to their texts."""
    return weights().text if order == WEIGHTS else lambda key: key.partition(b"\0")[2].decode()


def case_locale(order: str) -> str:
    """The locale of ICU whose upper and lower cases go with an order; "" for those of `letters`."""
    locale = order.removeprefix(NONDETERMINISTIC).removeprefix(FOR_LIBC)
    return "" if order == WEIGHTS or (order.startswith(FOR_LIBC) and not icu.has_dotless_i(locale)) else locale


def label(order: str) -> str:
    """The name of a collation that has an order, for EXPLAIN."""
    return "en_US" if order == WEIGHTS else f"{order.removeprefix(NONDETERMINISTIC).removeprefix(FOR_LIBC)}-x-icu"
