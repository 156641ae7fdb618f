"""Implements `shardforge migrate --rehearse`, which replays logged statements on both sides of a migration.

    logs        parses the three formats of PostgreSQL's log
    sessions    tracks the settings and prepared statements of a logged session
    workload    groups statements into kinds, and keeps samples of each
    trees       parse tree traversal
    identities  determines the effective role of a logged session
    bodies      extracts the names from a definition
    traits      infers what a statement can do through the functions and views that it references
    sides       a read-only connection to one side
    answers     compares query results
    ties        rewrites a query so that its result does not depend on its plan
    snapshots   takes snapshots of the same data on both sides while the source accepts writes
    speed       detects much slower statements, and suggests indexes
    trials      decides the verdict for one sample
    rounds      drives the whole rehearsal
    report      formats the report

Every sample first runs on the latest data, where most results match. Only the remaining samples run again on matching
snapshots, so the source never holds a snapshot for long.

Invariant: a logged statement is sent alone, over the extended protocol, in a read-only transaction that is rolled back.
Invariant: it is run or planned only as its session's role, and only if it cannot reach code that changes the role.
"""
