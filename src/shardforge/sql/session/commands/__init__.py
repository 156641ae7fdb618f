"""Runs utility statements (commands), which have no plan: SET, PREPARE, EXPLAIN, CALL, DDL and others.

The session calls `dispatch.run`, which looks up the handler for a parse node in a table. COPY and the subscription
statements are looked up in `Instance.features`, and everything else goes to `sql.ddl`. To add a command, add it to the
table.

    dispatch          the table, and the short commands: SHOW, DISCARD, LISTEN and NOTIFY
    alter_system      ALTER SYSTEM
    blocks            BEGIN, COMMIT, ROLLBACK and savepoints
    call              DO and CALL
    concurrently      DDL that needs several transactions
    examples          records an execution of a statement, so that the console can explain it later
    explain           EXPLAIN
    explain_formats   EXPLAIN output as JSON, YAML and XML
    prepared_sql      PREPARE, EXECUTE and DEALLOCATE; DECLARE, FETCH, MOVE and CLOSE
    query_tables      CREATE TABLE AS, SELECT INTO, and CREATE and REFRESH MATERIALIZED VIEW
    revalidation      the only UPDATE that `pg_constraint` accepts
    rules             statements that rules have rewritten into other statements
    set_constraints   SET CONSTRAINTS
    set_parameter     SET and RESET
    shard_view        SHOW SHARDS

Invariant: a command runs nested statements only through its session, so they get the usual locks and privilege checks.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
