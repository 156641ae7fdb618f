"""This package runs the statements of one client in their transactions.

A protocol makes a `Session` (`session.py`) on the node's `Instance` (`instance.py`), which all sessions share. It calls
`prepare`, then `try_run` or `run`, then `finish_implicit`, or `fail` after an error, and `close` when the client is
gone. `execute` runs one text from beginning to end.

A session is built up in four classes, and a function takes the lowest that it needs. `Process` is the part that other
sessions see. `SessionState` adds the view of the catalog, the contexts and the open transaction. `TransactionControl`
adds commit and rollback. `Session` adds the preparing and running of statements. Code below `Session` that has to run a
statement of its own calls it through `Runner`.

Each line imports only from the lines below it, also for annotations:

    background/      the node's own work that needs a session
    session          `Session`
    commands/        the statements that have no plan, such as SET, EXPLAIN and DDL
    fastpath/        short statements that run without a task
    introspection    the session as the tables of `pg_catalog` see it
    preparing/       makes a `Prepared` of a statement's text
    transaction/     `TransactionControl`, savepoints, table locks, and the steps before a statement and before COMMIT
    resources/       the session's advisory locks, large objects and temporary objects
    ddl/             the session's side of DDL
    state            `SessionState`
    audit/           the lines of the audit log
    cluster/         the questions that processes ask each other about their sessions
    reading/         stale reads, reads of the past, and reads past damaged files
    runner           `Runner`
    instance         `Instance`
    info/            the catalog as SQL functions ask it
    plan_cache/      prepared statements, and the plans that sessions share
    results/         what a statement returns: an outcome, a parked statement or a cursor
    shared/          what sessions share: the table of advisory locks, channels, sequences and process ids
    process          `Process`
    settings/        run-time parameters, roles and the search path

COPY, replication and subscriptions are packages above this one. A session finds them in `Instance.features`.

Invariants: one task at a time uses a session. After an error and `fail`, it is idle and its transaction holds nothing,
or it is in a failed block.
"""
