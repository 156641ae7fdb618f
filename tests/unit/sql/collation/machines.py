"""Machines with other libraries ICU, and descriptors as earlier releases store them.

The libraries are variants of the installed one. They differ from it as real ones do: in the keys of few characters, in
which texts are equal, and not always in their version.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.session import Session
from shardforge.sql.types.collation import icu, orders

INSTALLED = icu.preferred()


class _Variant:
    """Stands in for a loaded library. It reads some characters as others."""

    def __init__(self, version: int, read_as: dict[str, str]) -> None:
        def get_version(collator: Any, found: Any) -> None:
            found[:2] = 153, version

        def get_sort_key(collator: Any, units: bytes, *rest: Any) -> int:
            text = units.decode("utf-16-le")
            for character, other in read_as.items():
                text = text.replace(character, other)
            return icu._key_of(INSTALLED)(collator, text.encode("utf-16-le"), *rest)

        self.ucol_getVersion, self.ucol_getSortKey = get_version, get_sort_key

    def __getattr__(self, name: str) -> Any:
        return INSTALLED.function(name)


OLD = icu.Library(_Variant(1, {"@": "§", "`": "'"}), "")
SAME_VERSION = icu.Library(_Variant(1, {"@": "¶", "`": "'"}), "")
NEWER = icu.Library(_Variant(2, {"@": "†"}), "")


def _forget() -> None:
    for function in (orders._library, orders.recorded, orders.with_digest):
        function.cache_clear()


@contextmanager
def machine(*system: icu.Library, pinned: icu.Library | None = INSTALLED) -> Iterator[None]:
    """Let the process have these libraries, the newest first."""
    files = dict(zip(icu._SYSTEM_FILES, system, strict=False))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(icu, "pinned", lambda: pinned)
        patch.setattr(icu, "_of_system", files.get)
        _forget()
        try:
            yield
        finally:
            _forget()


def _without_digests(table: Table) -> Table:
    def bare(parts: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(replace(part, digest="") for part in parts)

    indexes = tuple(replace(index, columns=bare(index.columns), computed_by=None) for index in table.indexes)
    partitioning = table.partitioning and replace(table.partitioning, columns=bare(table.partitioning.columns))
    return replace(table, indexes=indexes, partitioning=partitioning)


async def reload(session: Session, *, digests: bool) -> None:
    """Store all tables again, so that no plan of the former machine is kept. Release 0.4.0 does so without digests."""
    session.begin_statement("")
    ddl = Ddl(begin_ddl(session))
    for known in list(ddl.catalog.tables()):
        table = await ddl.lock_exclusively(known)
        await ddl.put(replace(table if digests else _without_digests(table), version=table.version + 1))
    await session.commit()
