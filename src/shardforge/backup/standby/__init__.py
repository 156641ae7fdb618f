"""A standby is a cluster that applies another one's backups as they appear. See docs/internals/standby.md.

    record       what the standby follows and how far it is, as a row of the meta shard
    roles        the changes of a cluster's role that an operator asks for
    follower     the controller's loop, which also carries out a promotion
    source       the place that it reads
    offer        the backups there that it can apply, and what hinders it
    history      proves that a backup continues what the standby has
    steps        decides which backup comes next, and up to which moment
    applying     lands the first backup, and commits each step as one transaction
    comparison   finds the differing rows where there is no proof
    definitions  what the primary's catalog rows become here
    access_rules takes over the primary's login and audit rules
    conflicts    takes the locks of a step from the readers
    status       what operators see

Invariant: readers see the primary as it was at `Record.applied`, or nothing of it.
"""
