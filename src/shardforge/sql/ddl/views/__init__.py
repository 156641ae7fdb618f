"""This package creates and alters views, materialized views and rules.

`ddl.dispatch` calls `statements`, `materialized` and `rules`. A view's query is bound once to find its columns, and is
stored as text. `query_uses` finds the columns, types and routines on which it depends.

Invariant: a stored query has its names resolved (`query`), so it keeps its meaning under any search path.
"""
