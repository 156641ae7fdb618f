"""Makes backups at intervals, either in the cluster's controller or in `shardforge backup run`.

    rules    when to back up, retry, prune, and release old versions
    series   the loop that applies these rules, in either process
    chores   the loop's background work, and its backoff after a failure
    record   the state that one controller leaves for the next, and the status and metrics derived from it
    job      the controller's series, configured by the `backup.*` settings

Invariant: while no destination is set, the job sends nothing and draws no random number.
docs/internals/scheduled-backups.md gives the reasons.
"""
