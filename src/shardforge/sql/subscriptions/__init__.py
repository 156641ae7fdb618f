"""Applies the changes that PostgreSQL, or another cluster, publishes.

    statements    CREATE, ALTER and DROP SUBSCRIPTION
    source        what is asked of the publishing server
    workers       the controller runs a worker for each enabled subscription
    first_copy    the rows that the tables had, before their changes
    applier       the stream of changes, and the position that is committed with them
    pauses        a client holds the stream at a position, for a snapshot that equals one of the source
    targets       the statements that change one table, and `lookups` the indexes that find its rows
    moves         what the subscription of `shardforge migrate` does besides

Invariant: a worker commits rows only together with its new position, in a transaction that has locked the position and
found it as expected. So each transaction of the source is applied once, even while two nodes believe that they lead.
"""
