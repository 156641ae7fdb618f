"""This package holds the ways in which a session runs a short statement without a task.

    choice        chooses the way of a statement
    parked_rows   a read or a change of one key, which waits for one call to the key's leader
    routing       a statement that the leader of its shard runs as a whole
    parked_call   the ending of a statement that has waited for a call

The plans' own part of these ways is in `sql.execute.fastpath`.

Invariant: a fast path gives the answer of the ordinary way, or it declines and has changed nothing.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
