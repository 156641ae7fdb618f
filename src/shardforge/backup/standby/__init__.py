"""A standby is a cluster that applies another one's backups as they appear. See docs/design/standby.md.

    record       what the standby follows and how far it is, as a row of the meta shard
    roles        the changes of a cluster's role that an operator asks for
    follower     the controller's loop, which also carries out a promotion
    source       the place that it reads, which cannot hold up a promotion
    steps        decides which backup comes next, and up to which moment
    applying     lands the first backup, and commits each step as one transaction
    definitions  what the first cluster's catalog rows become here
    conflicts    takes the locks of a step from the readers

Invariant: readers see the first cluster as it was at `Record.applied`, or nothing of it.
"""
