"""Fast paths, on which a session runs a short statement without creating an asyncio task.

A statement that must wait for one call is *parked*: it continues from the reply's callback instead of in a coroutine. A
fast path that cannot finish a statement *declines*, and the statement then runs on the general path.

    choice         chooses the path for a statement
    parked_rows    a read or write of one key, which waits for one call to the key's leader
    parked_query   a short query that reads replicas on this machine
    series         locks the keys for a batch of INSERT executions in one round trip
    routing        statements that run entirely on the leader of their shard
    parked_call    the final step of a statement that has waited for a call

The execution side of these paths is in `sql.execute.fastpath`.

Invariant: a fast path either returns the same result as the general path, or declines without having changed anything.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
