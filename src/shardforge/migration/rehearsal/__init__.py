"""`shardforge migrate --rehearse`: tries the statements of PostgreSQL's log at both sides of a move.

    logs        the three formats of the log, as entries
    sessions    what a logged session has set and prepared
    workload    the kinds of statements, with samples of each
    trees       walks over parse trees
    identities  the role that a logged session really had
    bodies      the names in a definition
    traits      what a statement may do through the functions and views that it names
    sides       a read-only connection to one side
    answers     when two answers are the same
    ties        a query whose answer no longer depends on its plan
    snapshots   the same data at both sides, while the source writes
    speed       what is much slower, and the index that would help
    trials      the verdict on one sample
    rounds      the whole rehearsal
    report      what the user is told

All samples first run on the newest data, where most agree. Only the others run again on equal snapshots, so the source
keeps no snapshot for long.

Invariant: a logged statement is sent alone, by the extended protocol, in a read-only transaction that is rolled back.
Invariant: it runs or is planned only as its session's role, and only if it can reach no code that changes the role.
"""
