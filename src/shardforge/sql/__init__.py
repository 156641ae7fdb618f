"""The SQL layer turns a statement's text into rows, in four steps with a package each.

`parse` makes PostgreSQL's parse tree of the text, `bind` resolves every name, type and cast, `plan` chooses how the
result is computed, and `execute` computes it. Callers do not take these steps themselves: they open a `session`, which
runs statements for one client.

`ddl` changes the `catalog`, `stored` turns definitions into SQL text and back, and `virtual` shows them as
`pg_catalog`. `types` and `functions` implement PostgreSQL's values and functions, and `pgdata` holds its built-in
catalogs. `routines` runs the functions that users define. `bulk` loads many rows at once, and `columnar` answers
large queries.

Invariant: every statement runs in a transaction of `txn`, whose rules R1 to R6 give it its isolation.
"""
