"""Implements the client's `execute` and `transaction`, and defines their result types.

Both are *flows*: generators that the synchronous and the asyncio client can run (see `flows`). A transaction can have a
*commit key*, an idempotency key that keeps a repeated transaction from committing twice.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any, Final

from psycopg.pq.abc import PGresult

from shardforge.client.flows import Flow, back_off
from shardforge.client.pool import Pool, PooledConnection, encoded
from shardforge.encoding.kept import COMMITTED_BEFORE, NEVER_STORED, OWN, TYPE_MARK
from shardforge.errors import DatabaseError, QueryError, Reaction

Statement = str | tuple[str, Sequence[object]]
"""SQL text, or SQL text and its parameters."""

RETRIES_MAX: Final = 100
PAUSE_SECONDS_MAX: Final = 0.1
PARAMETERS_MAX: Final = 65535
_LEVEL: Final = "shardforge.consistency_level"


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a result."""

    name: str
    type: str
    type_oid: int


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one statement."""

    columns: tuple[Column, ...]
    rows: list[tuple[Any, ...]]
    tag: str
    rows_affected: int
    notices: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The result of a transaction.

    If `committed_before` is true, a transaction with the same commit key had already committed, so this one had no
    effect.
    """

    results: list[Result]
    committed_before: bool
    retries: int
    notices: list[str]


def send(pooled: PooledConnection, sql: str, parameters: Sequence[object] = ()) -> None:
    """Queue a statement, unnamed, since the node caches plans by text. Raises QueryError."""
    if len(parameters) > PARAMETERS_MAX:
        raise QueryError(f"a statement can have at most {PARAMETERS_MAX} parameters", "54000")
    values, types, formats = zip(*map(pooled.values.parameter, parameters), strict=True) if parameters else ((), (), ())
    pooled.connection.send_query_params(encoded(sql), values, types, formats)


def execute(sql: str, parameters: Sequence[object], link: PooledConnection) -> Flow[Result]:
    """Run a statement in a transaction of its own."""
    send(link, sql, parameters)
    (pg_result,) = yield from link.answers()
    return _result(link, pg_result, [text for _, text in link.notices])


def transaction(
    pool: Pool,
    statements: Sequence[Statement],
    isolation: str | None,
    read_only: bool,
    key: str,
    retries: int,
    settings: Mapping[str, str],
    deadline: float | None,
) -> Flow[TransactionResult]:
    """Run statements in one transaction, retrying after a conflict."""
    if isolation not in (None, "read committed", "repeatable read", "serializable"):
        raise QueryError(f'there is no isolation level "{isolation}"', "22023")
    if not 0 <= retries <= RETRIES_MAX:
        raise QueryError(f"retries must be between 0 and {RETRIES_MAX}", "22023")
    opening = [f"{OWN}BEGIN{f' ISOLATION LEVEL {isolation}' if isolation else ''}{' READ ONLY' * read_only}"]
    if key:
        quoted = key.replace("\\", "\\\\").replace("'", "''")
        opening.append(f"SET LOCAL shardforge.commit_key = E'{quoted}'")
    # The session's login settings determine whether a follower can serve the transaction.
    if read_only:
        settings = {**settings, "default_transaction_read_only": "on"}
    elif key and _LEVEL in map(str.lower, settings):
        settings = {**settings, _LEVEL: "strong"}
    statements, attempt = list(statements), 0  # a retry would find an iterator exhausted, and commit nothing
    while True:
        try:
            return (yield from pool.call(partial(_attempt, opening, statements, attempt), settings, deadline))
        except DatabaseError as error:
            if attempt == retries or error.reaction is not Reaction.RETRY_TRANSACTION:
                raise
        attempt += 1
        # Without a backoff, the loser of a conflict would always restart behind the winner's next transaction.
        yield from back_off(attempt, PAUSE_SECONDS_MAX)


def _attempt(
    opening: list[str], statements: Sequence[Statement], retries: int, link: PooledConnection
) -> Flow[TransactionResult]:
    """Run one attempt. COMMIT is a separate round trip, so a call that is abandoned earlier commits nothing."""
    link.connection.enter_pipeline_mode()
    for statement in (*opening, *statements):
        send(link, *((statement, ()) if isinstance(statement, str) else statement))
    link.connection.pipeline_sync()
    results = []
    try:
        results = [_result(link, pg_result, []) for pg_result in (yield from link.answers())[len(opening) :]]
        # Only the notices of COMMIT count, because a statement can raise any notice, or roll back the commit key.
        notice_count = len(link.notices)
        send(link, f"{OWN}COMMIT")
        yield from link.answers()
        is_duplicate = COMMITTED_BEFORE in dict(link.notices[notice_count:])
    except QueryError as error:
        # The commit key was already used. The node reports that as an error if it cannot run the transaction again, or
        # if the returned rows could be mistaken for stored ones.
        if error.sqlstate not in (COMMITTED_BEFORE, NEVER_STORED) or COMMITTED_BEFORE not in dict(link.notices):
            raise
        is_duplicate = True
    return TransactionResult([] if is_duplicate else results, is_duplicate, retries, [text for _, text in link.notices])


def _result(pooled: PooledConnection, pg_result: PGresult, notices: list[str]) -> Result:
    columns = tuple([_column(pg_result.fname(index), pg_result.ftype(index)) for index in range(pg_result.nfields)])
    tag = (pg_result.command_status or b"").decode()
    return Result(columns, pooled.values.rows(pg_result), tag, pg_result.command_tuples or 0, notices)


@lru_cache(maxsize=1024)
def _column(label: bytes, type_oid: int) -> Column:
    name, _, type_name = label.decode().partition(TYPE_MARK)
    return Column(name, type_name, type_oid)
