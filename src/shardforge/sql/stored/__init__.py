"""Converts between definitions and SQL text, both the text that the catalog stores and the text that users see.

Descriptors store text together with its bindings, which `recording` and `expressions` produce. `former` handles the
legacy format of release 0.6.0. `shown`, `definitions` and `printer` turn stored text into the output of
pg_get_constraintdef, pg_get_viewdef and similar functions. `rules` applies rewrite rules to parse trees.

`references` declares every oid in a descriptor and in its stored text. A restore or a database copy assigns new oids.
`oid_map` rewrites them in descriptors, and `copied_pairs` in keys and rows.

The bindings of a text record the object that each of its names resolved to at creation, so that later renames and
search paths do not change its meaning.
"""

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot
