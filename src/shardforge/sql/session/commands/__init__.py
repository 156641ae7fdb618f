"""This package runs the statements that have no plan of their own: SET, PREPARE, EXPLAIN, CALL, DDL and others.

The session calls `dispatch.run`, which finds the function for a parse node in one table. COPY and the statements on
subscriptions are found in `Instance.features`, and all others go to `sql.ddl`. To add a command, add it to the table.

    dispatch          the table, and the short commands: SHOW, DISCARD, LISTEN and NOTIFY
    alter_system      ALTER SYSTEM
    blocks            BEGIN, COMMIT, ROLLBACK and savepoints
    call              DO and CALL
    concurrently      DDL that needs several transactions
    explain           EXPLAIN
    explain_formats   its output as JSON, YAML and XML
    prepared_sql      PREPARE, EXECUTE and DEALLOCATE; DECLARE, FETCH, MOVE and CLOSE
    query_tables      CREATE TABLE AS, SELECT INTO, and CREATE and REFRESH MATERIALIZED VIEW
    revalidation      the one UPDATE that `pg_constraint` accepts
    rules             a statement that rules have replaced with others
    set_constraints   SET CONSTRAINTS
    set_parameter     SET and RESET
    shard_view        SHOW SHARDS

Invariant: a command runs other statements only through its session, so they get the same locks and checks of rights.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
