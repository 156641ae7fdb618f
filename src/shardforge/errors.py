"""Every failure that reaches a caller: five families, one SQLSTATE each, and what to do about it.

    DatabaseError
    +-- ConsensusError     "RAFT consensus error: "   a shard's group cannot decide now
    +-- StorageError       "Storage error: "          bytes on disk cannot be written or trusted
    +-- QueryError         "Query error: "            the statement is wrong, or not supported
    +-- NetworkError       "Network error: "          a peer or client cannot be reached or understood
    +-- TransactionError   "Transaction error: "      the transaction cannot go on

`str(error)` begins with the family's prefix; `error.message` is PostgreSQL's wording without it, which
is what the wire protocol carries. `Reaction` says what the caller may do; it follows from the SQLSTATE.
Expected outcomes (lock held, not leader) are return values, and our own bugs are asserts; neither is here.
Source: PostgreSQL 15, appendix A (error codes) and chapter 55.8 (error fields).
"""

from __future__ import annotations

import enum
from typing import Final

TEXT_MAX: Final = 1 << 20
"""Characters of a message or detail. One that quotes a longer value loses its middle: logs and spans read all of it."""


class Reaction(enum.Enum):
    """The reaction open to a caller after an error."""

    FIX_STATEMENT = "fix the statement"
    RETRY_TRANSACTION = "retry the transaction"
    TRY_AGAIN = "try again or elsewhere"
    OUTCOME_UNKNOWN = "outcome unknown: find out before retrying"
    INTERNAL = "internal error: report it"


def reaction_to(sqlstate: str) -> Reaction:
    """The reaction open to a caller, from the SQLSTATE alone."""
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
    """The text, without its middle if it is longer than a message.

    Also for a word that names an option: no long word is known, and its error reads as if it quoted the whole word.
    """
    return text if len(text) <= TEXT_MAX else f"{text[: TEXT_MAX // 2]}...{text[-TEXT_MAX // 2 :]}"


class DatabaseError(Exception):
    """An error with the fields of PostgreSQL's ErrorResponse.

    `position` is the 1-based character offset into the statement text, 0 when unknown. `context` says where in the
    work of the statement it happened: a line of a COPY, a statement of a function.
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
        """The reaction open to the caller."""
        return reaction_to(self.sqlstate)

    @property
    def is_retryable(self) -> bool:
        """Whether the same request may succeed later or elsewhere."""
        return self.reaction in (Reaction.RETRY_TRANSACTION, Reaction.TRY_AGAIN)

    def __str__(self) -> str:
        return self.prefix + self.message


class ConsensusError(DatabaseError):
    """A shard's Raft group cannot decide now: no leader, or leadership lost midway."""

    prefix = "RAFT consensus error: "
    default_sqlstate = "57P03"


class StorageError(DatabaseError):
    """Bytes on disk cannot be written, or cannot be trusted."""

    prefix = "Storage error: "
    default_sqlstate = "58030"


class QueryError(DatabaseError):
    """The statement is wrong, violates a constraint, or asks for what is not supported."""

    prefix = "Query error: "
    default_sqlstate = "42000"


class NetworkError(DatabaseError):
    """A peer or client cannot be reached, or does not speak the protocol."""

    prefix = "Network error: "
    default_sqlstate = "08P01"


class TransactionError(DatabaseError):
    """The transaction cannot go on: conflict, deadlock, wrong state, or unknown outcome."""

    prefix = "Transaction error: "
    default_sqlstate = "40001"


class NoLeaderError(TransactionError):
    """Nothing was committed, because a shard has had no leader for long."""


def unsupported(what: str, *, hint: str = "", position: int = 0) -> QueryError:
    """The error for a PostgreSQL feature that is not here: `0A000`, never a wrong answer."""
    return QueryError(f"{what} is not supported", "0A000", hint=hint, position=position)


def too_deep() -> QueryError:
    """The error for a statement whose nesting exceeds what the interpreter's stack bears."""
    return QueryError("stack depth limit exceeded", "54001", hint="The statement is nested too deeply.")


def disk_full(which: str) -> StorageError:
    """The error of a write that is refused because disks are full."""
    return StorageError(
        f"could not store more data: {which}",
        "53100",
        hint="Delete data, or give the disk more space. Reads, DELETE, TRUNCATE and DROP go on.",
    )


def serialization_failure(detail: str = "", *, cause: str = "update") -> TransactionError:
    """The error for a transaction that must be retried from its start."""
    return TransactionError(
        f"could not serialize access due to concurrent {cause}",
        "40001",
        detail=detail,
        hint="The transaction might succeed if retried.",
    )


def declared_dead() -> TransactionError:
    """The error of whatever a process does after it was taken off the roster."""
    return TransactionError(
        "terminating connection because this node was cut off from the cluster", "57P01", hint="Connect again."
    )


def internal_error(error: BaseException) -> DatabaseError:
    """The error that a client gets for a bug of ours; the log has the rest."""
    return DatabaseError(
        f"internal error: {type(error).__name__}: {error}",
        "XX000",
        hint="This is a mistake in ShardForge. The node's error.log has the details.",
    )
