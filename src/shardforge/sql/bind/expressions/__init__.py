"""Binds expressions: resolves their types and makes implicit casts explicit.

Each module registers the parse node types that it binds with `bind.dispatch`. `resolution`, `coercion` and
`polymorphic` implement PostgreSQL's rules for choosing functions and casts, and work only on oids. `collation` is a
later pass over the bound tree that substitutes sort keys wherever a collation affects the result.
"""
