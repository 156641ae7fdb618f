"""This package applies the changes that PostgreSQL, or another cluster, publishes.

    statements   runs CREATE, ALTER and DROP SUBSCRIPTION
    source       asks the publishing server
    workers      runs a worker for each enabled subscription, at the controller
    first_copy   copies the rows that the tables had before their changes
    applier      applies the stream of changes, and commits its position with them
    targets      makes the statements that change one table
    lookups      chooses the indexes that find a table's rows
    moves        does the extra work of the subscription of `shardforge migrate`

Invariant: a worker commits rows only together with its new position, in a transaction that has locked the position and
found it as expected. So each transaction of the source is applied once, even while two nodes believe that they lead.
"""
