"""This package applies the changes that PostgreSQL, or another cluster, publishes.

    statements   runs CREATE, ALTER and DROP SUBSCRIPTION
    source       queries the publisher
    workers      runs a worker on the controller for each enabled subscription
    first_copy   performs the initial copy of the tables
    applier      applies the change stream, and commits its position together with the changes
    targets      builds and runs the statements that change one table
    lookups      chooses the indexes for finding a table's rows
    moves        does the extra work for the subscription of `shardforge migrate`

Invariant: a worker commits rows only together with its new position, in a transaction that has locked the position and
verified its value. So each source transaction is applied exactly once, even while two nodes act as the controller.
"""
