"""Functions that read or change the session and the catalog, such as pg_get_indexdef and pg_advisory_lock.

They reach both through the `EvalContext`, because those layers lie above this package. A function that needs state
which only the leading node has is registered with `needs_leader=True`.
"""
