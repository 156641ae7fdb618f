"""This package sends the changes of publications through slots, as PostgreSQL's logical replication does.

    commands    runs the commands of a replication connection
    functions   implements the SQL functions that read a slot and that emit messages
    options     checks what a consumer asks of pgoutput
    slots       takes and moves slots for a session, and limits how far they may fall behind
    sender      runs one stream, with its keepalives and the consumer's confirmations
    decoder     turns a change feed over the published tables and the catalog into whole transactions
    eras        has the catalog and the published tables as they were at a commit
    order       puts the changes within a transaction into an order that a subscriber can apply
    tables      makes the messages for the rows of one table
    pgoutput    writes and reads the messages as bytes; `sql.subscriptions` uses it too
    pauses      implements the two commands by which a client holds a subscription at a position

The design is in docs/internals/logical-replication.md.
"""
