"""Functions that read or change the session and the catalog, such as pg_get_indexdef and pg_advisory_lock.

They access both through the `EvalContext`, because those layers are above this package.
"""
