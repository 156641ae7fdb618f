"""This package makes backups at intervals: in the cluster's controller, or in `shardforge backup run`.

    rules    when to back up, to try again, to prune, and to give up old versions
    series   the loop that follows these rules, wherever it runs
    chores   what the loop does beside its backups, and how it rests after a failure
    record   what one controller leaves for the next, and what status and metrics make of it
    job      the controller's series, by the keys `backup.*` of the configuration

Invariant: while no destination is set, the job sends nothing and draws no random number.
docs/internals/scheduled-backups.md gives the reasons.
"""
