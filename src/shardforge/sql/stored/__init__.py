"""Converts between definitions and SQL text, both the text that the catalog stores and the text that users see.

Where PostgreSQL stores a parse tree, as for a view or a CHECK, this catalog stores SQL text plus *bindings*. The
bindings record the object that each name resolved to at creation, so that later renames and search paths do not change
the text's meaning. `recording` and `expressions` produce them. `former` handles the legacy format of release 0.6.0.

`shown`, `definitions` and `printer` turn stored text into the output of pg_get_constraintdef, pg_get_viewdef and
similar functions. `rules` applies rewrite rules to parse trees.

A restore or a database copy assigns new oids. `references` declares where oids occur in an object's definition (its
descriptor) and stored text. `oid_map` rewrites them in descriptors, and `copied_pairs` in keys and rows.
"""

INTERRUPTIBLE = True  # safe to preempt: this package uses only its own statement and a catalog snapshot
