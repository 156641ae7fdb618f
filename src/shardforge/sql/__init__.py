"""The SQL layer, which turns a statement's text into rows in four steps, each in its own package.

`parse` produces PostgreSQL's parse tree, `bind` resolves all names, types and casts, `plan` chooses how to compute the
result, and `execute` computes it. Callers do not run these steps directly. They open a `session`, which runs statements
for one client.

`ddl` changes the `catalog`, `stored` converts definitions to SQL text and back, and `virtual` exposes them as
`pg_catalog`. `types` and `functions` implement PostgreSQL's data types and functions, and `pgdata` holds its built-in
catalogs. `routines` runs user-defined functions. `bulk` implements bulk loads, and `columnar` runs large queries.

Invariant: every statement runs in a `txn` transaction, whose rules R1 to R6 provide its isolation.
"""
