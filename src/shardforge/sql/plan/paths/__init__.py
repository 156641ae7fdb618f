"""Enumerates the access paths of a table, and chooses among them.

`scans.read_table` is the entry point, and `scans.look_up` is the entry point for index lookup joins. `terms` turns
comparisons into constraints on single columns, and `searches` finds the conditions that operator classes serve.
`implication` decides which partial indexes contain all needed rows, `indexes` builds a path for each index, and `order`
determines the sort order that a path provides.

Invariant: a path reads a superset of the rows that satisfy the conditions. All conditions except `Access.conditions`
must be rechecked.
"""
