"""Implements standby clusters, which apply a primary's backups as they appear. See docs/internals/standby.md.

A standby advances in *steps*. Each step atomically brings it to a later timestamp of the primary, using one backup.

    record       the standby's source and progress, as a row in the meta shard
    roles        the role changes that an operator requests
    follower     the controller's loop, which also carries out a promotion
    source       opens and monitors the destination that the standby reads
    offer        the backups that the standby can apply, and what blocks it
    history      proves that a backup continues the standby's history
    steps        chooses the next backup and the timestamp to advance to
    applying     ingests the first backup, and commits each step as one transaction
    comparison   finds the rows that differ when there is no such proof
    definitions  translates the primary's catalog rows
    access_rules adopts the primary's login and audit rules
    conflicts    acquires a step's locks, terminating conflicting readers
    status       the status that operators see

Invariant: readers see either the primary's state at `Record.applied`, or none of its data.
"""
