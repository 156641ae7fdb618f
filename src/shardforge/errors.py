"""Defines the errors that reach a caller: five families, each with a default SQLSTATE, and how to react to them.

    DatabaseError
    +-- ConsensusError     "RAFT consensus error: "   a shard's Raft group is unavailable
    +-- StorageError       "Storage error: "          data on disk cannot be written, or is corrupt
    +-- QueryError         "Query error: "            the statement is invalid or unsupported
    +-- NetworkError       "Network error: "          a peer or client is unreachable, or violates the protocol
    +-- TransactionError   "Transaction error: "      the transaction cannot continue

`str(error)` starts with the family's prefix. `error.message` is PostgreSQL's wording without the prefix, and is what
the wire protocol sends. `Reaction`, which is derived from the SQLSTATE, classifies what the caller can do. Expected
outcomes (lock held, not leader) are return values and our own bugs are assertions, so neither appears here.
Source: PostgreSQL 15, appendix A (error codes) and chapter 55.8 (error fields).
"""

from __future__ import annotations

import enum
from typing import Final

TEXT_MAX: Final = 1 << 20
"""Maximum characters in a message or detail. Longer text loses its middle, since logs and spans process all of it."""


class Reaction(enum.Enum):
    """What a caller can do after an error."""

    FIX_STATEMENT = "fix the statement"
    RETRY_TRANSACTION = "retry the transaction"
    TRY_AGAIN = "try again or elsewhere"
    OUTCOME_UNKNOWN = "outcome unknown: find out before retrying"
    INTERNAL = "internal error: report it"


def reaction_to(sqlstate: str) -> Reaction:
    """Return what a caller can do after an error with this SQLSTATE."""
    if sqlstate in ("40003", "08007"):
        return Reaction.OUTCOME_UNKNOWN
    if sqlstate in ("40001", "40P01"):
        return Reaction.RETRY_TRANSACTION
    if sqlstate[:2] in ("08", "53", "57", "55"):
        return Reaction.TRY_AGAIN
    if sqlstate[:2] in ("XX", "58"):
        return Reaction.INTERNAL
    return Reaction.FIX_STATEMENT


def abridged(text: str) -> str:
    """Return `text`, with its middle removed if it exceeds `TEXT_MAX`.

    Also used on option names: no valid name is that long, and the error is the same as for the full name.
    """
    return text if len(text) <= TEXT_MAX else f"{text[: TEXT_MAX // 2]}...{text[-TEXT_MAX // 2 :]}"


class DatabaseError(Exception):
    """An error with the fields of PostgreSQL's ErrorResponse.

    `position` is the 1-based character offset in the statement text, or 0 if unknown. `context` describes where the
    error occurred during execution, such as a line of COPY data or a statement in a function.
    """

    prefix = "Database error: "
    default_sqlstate = "XX000"

    def __init__(
        self,
        message: str,
        sqlstate: str | None = None,
        *,
        detail: str = "",
        hint: str = "",
        context: str = "",
        position: int = 0,
        schema: str = "",
        table: str = "",
        column: str = "",
        datatype: str = "",
        constraint: str = "",
    ) -> None:
        self.message = abridged(message)
        super().__init__(self.message)
        self.sqlstate = sqlstate or self.default_sqlstate
        self.detail = abridged(detail)
        self.hint = hint
        self.context = context
        self.position = position
        self.schema = schema
        self.table = table
        self.column = column
        self.datatype = datatype
        self.constraint = constraint
        self.has_call_stack = False
        """Whether `context` already names the routines that were running."""

    @property
    def reaction(self) -> Reaction:
        """What the caller can do about this error."""
        return reaction_to(self.sqlstate)

    @property
    def is_retryable(self) -> bool:
        """Whether the same request may succeed later, or on another node."""
        return self.reaction in (Reaction.RETRY_TRANSACTION, Reaction.TRY_AGAIN)

    def __str__(self) -> str:
        return self.prefix + self.message


class ConsensusError(DatabaseError):
    """A shard's Raft group is unavailable: it has no leader, or lost its leader during the request."""

    prefix = "RAFT consensus error: "
    default_sqlstate = "57P03"


class StorageError(DatabaseError):
    """Data cannot be written to disk, or stored data is corrupt."""

    prefix = "Storage error: "
    default_sqlstate = "58030"


class QueryError(DatabaseError):
    """The statement is invalid, violates a constraint, or uses an unsupported feature."""

    prefix = "Query error: "
    default_sqlstate = "42000"


class NetworkError(DatabaseError):
    """A peer or client is unreachable, or violates the protocol."""

    prefix = "Network error: "
    default_sqlstate = "08P01"


class TransactionError(DatabaseError):
    """The transaction cannot continue because of a conflict, a deadlock, an invalid state or an unknown outcome."""

    prefix = "Transaction error: "
    default_sqlstate = "40001"


class NoLeaderError(TransactionError):
    """Nothing was committed, because a shard has had no leader for too long."""


def unsupported(what: str, *, hint: str = "", position: int = 0) -> QueryError:
    """Return the 0A000 error for an unsupported PostgreSQL feature. We raise it rather than risk a wrong result."""
    return QueryError(f"{what} is not supported", "0A000", hint=hint, position=position)


def too_deep() -> QueryError:
    """Return the error for a statement that is nested too deeply for the interpreter's stack."""
    return QueryError("stack depth limit exceeded", "54001", hint="The statement is nested too deeply.")


def disk_full(which: str) -> StorageError:
    """Return the error for a write that is refused because disks are full."""
    return StorageError(
        f"could not store more data: {which}",
        "53100",
        hint="Delete data, or add disk space. Reads, DELETE, TRUNCATE and DROP still work.",
    )


def serialization_failure(detail: str = "", *, cause: str = "update") -> TransactionError:
    """Return the error for a transaction that must be retried from the start."""
    return TransactionError(
        f"could not serialize access due to concurrent {cause}",
        "40001",
        detail=detail,
        hint="The transaction might succeed if retried.",
    )


def declared_dead() -> TransactionError:
    """Return the error for any operation in a process that the cluster has removed from its list of live processes."""
    return TransactionError(
        "terminating connection because this node was cut off from the cluster", "57P01", hint="Connect again."
    )


def internal_error(error: BaseException) -> DatabaseError:
    """Return the error that a client receives for an internal bug. The details go to the log."""
    return DatabaseError(
        f"internal error: {type(error).__name__}: {error}",
        "XX000",
        hint="This is a bug in ShardForge. The node's error.log has the details.",
    )
