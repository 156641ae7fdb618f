"""A client's statements run on its gateway, the node that it is connected to; the leading node holds its transaction.

The leader of the meta shard has the session itself: its transaction with the row and table locks, its temporary tables,
what it listens to. The gateway has a copy of the catalog. It parses, plans and executes, and asks the leader for
rows, for locks and for the commit, one *step* at a time:

    gateway    `RemoteSession`, `RemoteTransaction`      a statement that runs here
        | steps        `messages`
    leader             `TransactionService`                      the same session, as if the statement ran there

What `scope` leaves out is passed on to the leader as it came. That may happen at any statement, because the leader
knows all that has happened in the transaction before it.

Invariant: a statement runs here only with definitions that are in force: the first step that names a table locks it at
the leader, which answers STALE when its catalog has changed since. Then nothing has been done, and the leader runs the
statement.
"""
