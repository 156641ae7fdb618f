"""Binds expressions: each gets its type, and each implicit cast becomes explicit.

A module registers the kinds of parse node that it binds with `bind.dispatch`. `resolution`, `coercion` and
`polymorphic` hold PostgreSQL's rules for choosing functions and casts, and work on oids alone. `collation` runs over
the bound tree afterwards, and substitutes sort keys where a collation decides.
"""
