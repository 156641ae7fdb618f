"""Checks that aggregates, window functions and set-returning functions appear only in clauses that allow them.

Source: PostgreSQL 15, src/backend/parser/parse_agg.c (check_agglevels_and_constraints, transformWindowFuncCall),
parse_func.c (check_srf_call_placement).
"""

from __future__ import annotations

from shardforge.sql.bind.scope import Scope

CLAUSES = {
    "where": "WHERE",
    "join": "JOIN conditions",
    "from_subselect": "FROM clause of their own query level",
    "from_function": "functions in FROM",
    "group": "GROUP BY",
    "having": "HAVING",
    "limit": "LIMIT",
    "offset": "OFFSET",
    "values": "VALUES",
    "insert": "VALUES",
    "returning": "RETURNING",
    "update_source": "UPDATE",
    "filter": "FILTER",
    "check": "check constraints",
    "default": "DEFAULT expressions",
    "index": "index expressions",
    "index_predicate": "index predicates",
    "partition_key": "partition key expressions",
    "statistics": "statistics expressions",
    "generated": "column generation expressions",
    "window": "window definitions",
    "frame_rows": "window ROWS",
    "frame_range": "window RANGE",
    "frame_groups": "window GROUPS",
    "conflict": "ON CONFLICT",
    "parameter": "EXECUTE parameters",
    "call": "CALL arguments",
    "copy_where": "COPY FROM WHERE conditions",
    "policy": "policy expressions",
}

_AGGREGATES_ALLOWED = frozenset({"select", "order", "distinct_on", "having", "window", ""})
_WINDOWS_ALLOWED = frozenset({"select", "order", "distinct_on", ""})
_SETS_ALLOWED = frozenset({"select", "order", "distinct_on", "group", "from_function", "insert", ""})


def check_aggregate(home: Scope, location: int | None) -> None:
    """Raise 42803 if the current clause of the aggregate's query level does not allow aggregates."""
    if home.clause in _AGGREGATES_ALLOWED:
        return
    clause_name = CLAUSES[home.clause]
    raise home.shared.error(f"aggregate functions are not allowed in {clause_name}", "42803", location)


def check_window(scope: Scope, location: int | None) -> None:
    """Raise 42P20 if the current clause does not allow window functions."""
    if scope.clause not in _WINDOWS_ALLOWED:
        clause_name = CLAUSES[scope.clause]
        raise scope.shared.error(f"window functions are not allowed in {clause_name}", "42P20", location)


def check_set_returning(scope: Scope, location: int | None) -> None:
    """Raise 0A000 if the current clause or enclosing construct does not allow set-returning functions."""
    if scope.srf_forbidden:
        raise scope.shared.error(
            f"set-returning functions are not allowed in {scope.srf_forbidden}",
            "0A000",
            location,
            hint="You might be able to move the set-returning function into a LATERAL FROM item.",
        )
    if scope.clause not in _SETS_ALLOWED:
        clause_name = CLAUSES[scope.clause]
        raise scope.shared.error(f"set-returning functions are not allowed in {clause_name}", "0A000", location)
    scope.has_srf = True
