"""Lists all clauses that are accepted but ignored, because they cannot affect any result in ShardForge. PURE.

`docs/reference/sql.md` has a row for each. Dumps and migrations use them often, so rejecting them would not help users.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Clause(NamedTuple):
    """An ignored clause: parse tree `fields` that `clauses` accepts, or `options` that the statement's code accepts.

    Both are empty if the clause's field is implemented in other contexts, or if its statement validates its values. The
    entry then only documents the clause.
    """

    fields: str = ""
    options: str = ""


WITHOUT_EFFECT: Final = {
    "Storage parameters": Clause(),
    "TABLESPACE": Clause(
        "IndexStmt.tableSpace IntoClause.tableSpaceName CONSTR_PRIMARY.indexspace CONSTR_UNIQUE.indexspace"
        " CONSTR_EXCLUSION.indexspace AlterTableMoveAllStmt.nowait"
    ),
    "Names of constraints": Clause(
        "CONSTR_NULL.conname CONSTR_DEFAULT.conname CONSTR_IDENTITY.conname CONSTR_GENERATED.conname"
    ),
    "COLLATE": Clause(),
    "NO INHERIT": Clause(),
    "ALTER COLUMN": Clause(),
    "XMLPARSE": Clause(),
    "CASCADE": Clause("AlterDomainStmt.behavior DropSubscriptionStmt.behavior GrantRoleStmt.behavior"),
    "GRANTED BY": Clause(),
    "GRANT": Clause(),
    "CREATE DATABASE": Clause(),
    "CREATE SUBSCRIPTION": Clause(),
    "CREATE ROLE": Clause(options="sysid"),
    "CREATE AGGREGATE": Clause(
        options="finalfunc_modify combinefunc serialfunc deserialfunc msfunc minvfunc mstype msspace mfinalfunc"
        " mfinalfunc_extra mfinalfunc_modify minitcond sortop sspace"
    ),
    "CREATE OPERATOR": Clause(options="commutator negator restrict join hashes merges sort1 sort2 ltcmp gtcmp"),
    "COPY": Clause(options="freeze"),
    "EXPLAIN": Clause(options="verbose buffers timing summary settings wal memory serialize"),
    "VACUUM, ANALYZE": Clause(
        options="verbose freeze disable_page_skipping index_cleanup process_toast truncate parallel"
        " process_main buffer_usage_limit skip_database_stats only_database_stats"
    ),
    "CLUSTER, REINDEX": Clause(options="verbose"),
}


def ignored_options(statement: str) -> frozenset[str]:
    """The options of a statement that have no effect."""
    return frozenset(WITHOUT_EFFECT[statement].options.split())
