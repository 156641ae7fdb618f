"""Conversion between definitions and their SQL text, both as the catalog stores it and as users read it.

Descriptors keep text with its bindings, which `recording` and `expressions` make. `former` has the spelling of release
0.6.0. `shown`, `definitions` and `printer` turn stored text into the output of pg_get_constraintdef, pg_get_viewdef and
similar functions. `rules` applies rewrite rules to parse trees.

`references` declares every oid in a descriptor and in its texts. A restore or a copy of a database gets new ones, in
its descriptors from `numbers`, and in its keys and rows from `copied_pairs`.
"""

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog
