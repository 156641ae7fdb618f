"""This package streams the changes of publications through slots, as PostgreSQL's logical replication does.

    commands    runs the commands of a replication connection
    functions   implements the SQL functions that read a slot and that emit messages
    options     validates the pgoutput options that a consumer requests
    slots       acquires and advances slots for a session, and limits how far they can fall behind
    sender      runs one stream, with its keepalives and the consumer's confirmations
    decoder     turns a change feed over the published tables and the catalog into whole transactions
    eras        provides the catalog and the published tables as of each commit
    order       orders the changes within a transaction so that a subscriber can apply them
    tables      builds the messages for the rows of one table
    pgoutput    encodes and decodes the messages; `sql.subscriptions` uses it too
    pauses      implements the two commands that pause a subscription at a position and resume it

The design is in docs/internals/logical-replication.md.
"""
