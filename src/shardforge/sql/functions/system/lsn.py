"""Functions of pg_lsn, the control file and snapshots.

The cluster has no single write-ahead log, so an LSN (log sequence number) is a timestamp in microseconds.

Source: PostgreSQL 15, src/backend/utils/adt/{pg_lsn,xid8funcs}.c.
"""

from __future__ import annotations

from decimal import ROUND_HALF_UP, Decimal

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import wait_here
from shardforge.sql import pgdata
from shardforge.sql.functions.comparison import ordered
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import UNIX_EPOCH_TO_2000_US
from shardforge.sql.types.positions import snapshot_parts
from shardforge.sql.types.values import Record

for _name, _compare in ordered():
    implements(f"pg_lsn_{_name}")(_compare)
implements("pg_lsn_larger")(max)
implements("pg_lsn_smaller")(min)
implements("pg_lsn_mi", "pg_wal_lsn_diff")(lambda one, other: Decimal(one - other))


@implements("pg_current_wal_lsn", "pg_current_wal_insert_lsn", "pg_current_wal_flush_lsn", context=True)
def current_position(context: EvalContext) -> int:
    """Return an LSN that is greater than that of every commit so far. LSNs are commit timestamps."""
    return context.session.unique_us() + UNIX_EPOCH_TO_2000_US


@implements("pg_control_checkpoint", context=True)
def last_checkpoint(context: EvalContext) -> Record:
    """Report a checkpoint at the current LSN, because there is no cluster-wide log to replay.

    Fields that describe PostgreSQL's files are NULL.
    """
    (proc,), position = pgdata.procs_named("pg_control_checkpoint"), current_position(context)
    known = {"checkpoint_lsn": position, "redo_lsn": position, "checkpoint_time": context.statement_us}
    known |= {"timeline_id": 1, "prev_timeline_id": 1}
    return Record(tuple(map(known.get, proc.proargnames)), proc.proallargtypes)


@implements("pg_control_system", context=True)
def control_system(context: EvalContext) -> Record:
    """Return the cluster's identifier, with PostgreSQL 15's control file and catalog version numbers."""
    (proc,) = pgdata.procs_named("pg_control_system")
    identifier = wait_here(context.session.system_identifier())
    started = context.session.instance.started_us - UNIX_EPOCH_TO_2000_US
    return Record((1300, 202209061, identifier, started), proc.proallargtypes)


implements("pg_last_wal_receive_lsn", "pg_last_wal_replay_lsn")(lambda: None)  # no node replays another server's log


@implements("pg_is_wal_replay_paused", context=True)
def is_replay_paused(context: EvalContext) -> bool:
    """Return False, because a replica's log replay cannot be paused. Raises: 55000 outside recovery."""
    if not context.session.in_recovery:
        hint = "Recovery control functions can only be executed during recovery."
        raise QueryError("recovery is not in progress", "55000", hint=hint)
    return False


@implements("pg_get_wal_replay_pause_state", context=True)
def replay_pause_state(context: EvalContext) -> str:
    """Return the result of `is_replay_paused` as text."""
    return "paused" if is_replay_paused(context) else "not paused"


def _lsn(number: Decimal, verb: str) -> int:
    """Round a number to an LSN. Raises: 0A000 for NaN, 22023 if it is out of range."""
    if number.is_nan():
        raise QueryError(f"cannot {verb} pg_lsn", "0A000")
    whole = number.to_integral_value(ROUND_HALF_UP)
    if not 0 <= whole < 1 << 64:
        raise QueryError("pg_lsn out of range", "22023")
    return int(whole)


implements("numeric_pg_lsn")(lambda number: _lsn(number, "convert NaN to"))
implements("pg_lsn_pli")(lambda lsn, count: _lsn(lsn + count, "add NaN to"))
implements("numeric_pl_pg_lsn(numeric,pg_lsn)")(lambda count, lsn: _lsn(lsn + count, "add NaN to"))
implements("pg_lsn_mii")(lambda lsn, count: _lsn(lsn - count, "subtract NaN from"))

implements("pg_snapshot_xmin")(lambda snapshot: snapshot_parts(snapshot)[0])
implements("pg_snapshot_xmax")(lambda snapshot: snapshot_parts(snapshot)[1])
implements("pg_snapshot_xip")(lambda snapshot: snapshot_parts(snapshot)[2])


@implements("pg_visible_in_snapshot")
def is_visible(number: int, snapshot: str) -> bool:
    """Whether a transaction had ended when the snapshot was taken."""
    _, end, running = snapshot_parts(snapshot)
    return number < end and number not in running
