"""Summarizes an expression's side effects: what evaluating it changes, and which changes it can observe.

PostgreSQL evaluates a statement row by row, so each call sees the effects of the calls before it. Code that batches,
reorders, prefetches, delegates or retries an evaluation uses this summary to check that the difference is unobservable.

Built-in functions are summarized here. User-defined functions are summarized from their bodies (`routines/effects.py`),
and the binder stores the result in the call. Any other volatile function is assumed to have every effect.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID

type Effects = int
"""A bit set of the effects below. The low byte holds the changes made, and the next byte the changes observed."""

WRITES: Final = 1
"""Writes or locks rows or large objects."""
QUEUES: Final = 2
"""Queues a message that is sent at COMMIT."""
SETTING: Final = 4
"""Changes a setting that any stable function might depend on, such as the time zone."""
CUSTOM_SETTING: Final = 8
"""Changes a setting that only `current_setting` reads."""
SEQUENCE: Final = 16
"""Advances or sets a sequence."""
LOCK: Final = 32
"""Acquires or releases an advisory lock."""
NOTICE: Final = 64
IRREVERSIBLE: Final = 128
"""Does something that a savepoint cannot undo and a retry cannot replay."""
CHANGES: Final = 255

_SEES: Final = 8
"""A change bit shifted left by this amount is the bit for observing that change."""
READS: Final = WRITES << _SEES
"""Sees the rows that its own statement has written so far."""
SEES_SETTINGS: Final = (SETTING | CUSTOM_SETTING) << _SEES
_SEES_FORMATS: Final = SETTING << _SEES
_SEES_SEQUENCES: Final = SEQUENCE << _SEES

COUNTED: Final = 1 << 16
"""Must be called for exactly the rows that reach it in the plan, even if it changes nothing: it can fail."""
SNAPSHOT: Final = 1 << 17
"""Reads tables as of the start of its statement, so that statement's writes must be hidden from it."""

UNKNOWN: Final = COUNTED | CHANGES | CHANGES << _SEES

FORCES_ROW_BY_ROW: Final = READS | CHANGES & ~(SEQUENCE | QUEUES)
"""Effects that force a statement to write each row before it evaluates the next.

Sequences are exempt, because a failure is allowed to leave gaps in them.
"""
_OBSERVABLE: Final = WRITES | SETTING | CUSTOM_SETTING | SEQUENCE
_LARGE_OBJECT: Final = READS | WRITES

_BUILT_IN: Final[dict[Effects, str]] = {
    0: """
        array_sample array_shuffle clock_timestamp gen_random_bytes gen_random_uuid random random_normal timeofday
        uuid_generate_v4 uuidv4 uuidv7
    """,
    COUNTED: """
        bernoulli current_query currtid2 gen_salt normal_rand pg_blocking_pids pg_control_checkpoint pg_control_system
        pg_current_logfile pg_current_wal_flush_lsn pg_current_wal_insert_lsn pg_current_wal_lsn pg_database_size
        pg_export_snapshot pg_get_wal_replay_pause_state pg_hba_file_rules pg_ident_file_mappings pg_indexes_size
        pg_is_in_recovery pg_is_wal_replay_paused pg_isolation_test_session_is_blocked pg_jit_available
        pg_last_wal_receive_lsn pg_last_wal_replay_lsn pg_last_xact_replay_timestamp pg_lock_status
        pg_logical_slot_peek_binary_changes pg_ls_archive_statusdir pg_ls_tmpdir pg_ls_waldir
        pg_notification_queue_usage pg_partition_ancestors pg_partition_tree pg_prepared_xact pg_relation_size
        pg_reload_conf pg_safe_snapshot_blocking_pids pg_show_all_file_settings pg_sleep pg_sleep_for pg_sleep_until
        pg_stat_clear_snapshot pg_stat_file pg_stat_force_next_flush pg_stat_get_recovery_prefetch pg_stat_statements
        pg_stat_statements_info pg_table_size pg_tablespace_size pg_total_relation_size pg_xact_status pgp_pub_encrypt
        pgp_pub_encrypt_bytea pgp_sym_encrypt pgp_sym_encrypt_bytea shardforge_leader system txid_status
        uuid_generate_v1 uuid_generate_v1mc
    """,
    COUNTED | SEQUENCE: "nextval",
    COUNTED | SEQUENCE | IRREVERSIBLE: "setval",
    COUNTED | _SEES_SEQUENCES: "currval lastval pg_get_sequence_data pg_sequence_last_value",
    COUNTED | SETTING | CUSTOM_SETTING: "set_config set_limit",
    COUNTED | LOCK: """
        pg_advisory_lock pg_advisory_lock_shared pg_advisory_unlock pg_advisory_unlock_shared pg_advisory_xact_lock
        pg_advisory_xact_lock_shared pg_try_advisory_lock pg_try_advisory_lock_shared pg_try_advisory_xact_lock
        pg_try_advisory_xact_lock_shared
    """,
    COUNTED | QUEUES: "pg_logical_emit_message pg_notify",
    COUNTED | READS: "lo_get",
    COUNTED | _LARGE_OBJECT: "lo_creat lo_create lo_from_bytea lo_open lo_put lo_tell lo_tell64 lo_unlink",
    UNKNOWN & ~IRREVERSIBLE: "query_to_xml query_to_xml_and_xmlschema query_to_xmlschema ts_rewrite ts_stat",
}  # fmt: skip
"""The volatile functions of PostgreSQL, grouped by their effects.

A function that runs a query is given the effects of any call that the query might make.
"""
_BY_NAME: Final = {name: effects for effects, names in _BUILT_IN.items() for name in names.split()}


def of_built_in(name: str, volatility: str) -> Effects:
    """The effects of one of PostgreSQL's functions."""
    if volatility == "v":
        found = _BY_NAME.get(name, UNKNOWN)
        return found if found & SETTING else found | _SEES_FORMATS
    return 0 if volatility == "i" else SEES_SETTINGS if name == "current_setting" else _SEES_FORMATS


def declared(volatility: str) -> Effects:
    """The effects of a user-defined function, judged only by its declared volatility."""
    return UNKNOWN if volatility == "v" else SEES_SETTINGS | SNAPSHOT if volatility == "s" else 0


def of_node(node: Any) -> Effects:
    """The effects of one node, excluding its children."""
    kind = type(node)
    if kind is not tree.Call:
        return _SEES_FORMATS if kind in (tree.IoCast, tree.VirtualScan, tree.CteScan) else 0
    if node.proc < FIRST_USER_OID:
        return of_built_in(node.name, node.volatile)
    effects: Effects | None = node.effects
    return declared(node.volatile) if effects is None else effects


def sees_writes(node: Any) -> bool:
    """Whether a node is a call whose result may depend on its transaction's writes, or on a sequence."""
    return type(node) is tree.Call and of_node(node) & (WRITES | READS | SNAPSHOT | SEQUENCE | _SEES_SEQUENCES) != 0


def summary(value: Any) -> Effects:
    """The effects of everything under `value`."""
    found = 0
    for node in walk.nodes(value):
        if type(node) is not tree.ColumnRef:
            found |= of_node(node)
    return found


def is_noticed(node: Any) -> bool:
    """Whether a node is a call that must run for exactly the rows that reach it."""
    return bool(of_node(node) & COUNTED)


def has_effects(value: Any) -> bool:
    """Whether `value` contains a call that must run for exactly the rows that reach it."""
    return any(map(is_noticed, walk.nodes(value)))


def seen_by(effects: Effects) -> Effects:
    """The change bits that an expression with these effects can observe."""
    return effects >> _SEES & CHANGES


def observable(value: Any) -> Effects:
    """The changes under `value` that other calls of the statement could see."""
    return summary(value) & _OBSERVABLE


def sees(value: Any, changes: Effects) -> bool:
    """Whether the result of something under `value` may depend on these changes."""
    return bool(changes and seen_by(summary(value)) & changes)


def conflict(stages: Iterable[Iterable[Any]]) -> bool:
    """Whether nodes in two different stages change the same state, so that their call order is observable.

    Each of `stages` is a group of nodes. Nodes within one group are not compared with each other.
    """
    earlier, drawn_earlier = 0, set[int | None]()
    for stage in stages:
        changes, drawn = 0, set[int | None]()
        for node in stage:
            effects = of_node(node)
            changes |= effects & CHANGES & ~SEQUENCE
            if effects & SEQUENCE:
                drawn.add(_sequence_of(node))
        if changes & earlier or (drawn and drawn_earlier and (drawn & drawn_earlier or None in drawn | drawn_earlier)):
            return True
        earlier |= changes
        drawn_earlier |= drawn
    return False


def _sequence_of(call: tree.Call) -> int | None:
    """The oid of the sequence that a call changes, or None if it could be any sequence."""
    first = call.args[0] if call.args and call.proc < FIRST_USER_OID else None
    return first.value if isinstance(first, tree.Const) and isinstance(first.value, int) else None
