"""Creates and alters views, materialized views and rules.

`ddl.dispatch` calls `statements`, `materialized` and `rules`. A view's query is bound once to determine its columns,
and is stored as text. `query` also records the columns, types and routines that it depends on.

Invariant: a stored query has its names resolved (`query`), so it keeps its meaning under any search path.
"""
