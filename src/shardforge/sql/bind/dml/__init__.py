"""Binds INSERT, UPDATE, DELETE and MERGE to the nodes of `bind.tree.changes`.

A statement on an updatable view is bound to the underlying table (`view_targets`). The bound node carries the defaults,
checks and row security tests of its target as expressions.
"""
