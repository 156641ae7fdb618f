"""Caches the rows of replicated tables in every process (docs/internals/replicated-tables.md).

Reads ask `cache`, which keeps each index as sorted `pages`. A read that misses takes its ordinary path, and `fills`
reads the missing page in the background. The catalog declares which tables are replicated, and carries the *marks* that
a commit sets in every process before it writes one (`sql.catalog.sharing.replicated`).

Invariant: while this process holds its lease, every cached page equals the newest committed rows of its span.
"""
