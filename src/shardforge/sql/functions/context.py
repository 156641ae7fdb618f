"""The evaluation context, which gives functions the time, settings, randomness, session and catalog.

Each session has one context, and sets its timestamps and catalog before each statement. `host` declares the interfaces
of the settings, the session and the catalog.
"""

from __future__ import annotations

from random import Random

from shardforge.ports import Clock
from shardforge.sql.functions.host import SESSIONLESS, CatalogLookups, FunctionHost, FunctionSettings
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US


class EvalContext:
    """Evaluation context of one session. Times are microseconds since 2000-01-01 UTC."""

    __slots__ = (
        "catalog",
        "clock",
        "random",
        "session",
        "settings",
        "statement_us",
        "transaction_us",
        "uuid_ns",
    )

    def __init__(
        self,
        *,
        settings: FunctionSettings,
        session: FunctionHost,
        clock: Clock,
        random: Random,
        catalog: CatalogLookups = SESSIONLESS,
        transaction_us: int = 0,
        statement_us: int = 0,
    ) -> None:
        self.settings = settings
        self.session = session
        self.random = random
        self.catalog = catalog
        self.transaction_us = transaction_us
        self.statement_us = statement_us
        self.clock = clock
        self.uuid_ns = 0
        """The time in the session's last version 7 UUID, in nanoseconds since 1970."""

    def clock_us(self) -> int:
        """Return the current wall-clock time, which advances during a statement (clock_timestamp)."""
        return self.clock.wall_us() - UNIX_EPOCH_TO_2000_US
