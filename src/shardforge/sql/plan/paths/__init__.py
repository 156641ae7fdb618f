"""This package finds the ways to read one table, and chooses among them.

`scans.read_table` is the entry point, and `scans.look_up` serves joins. `terms` turns conditions into statements about
single columns, `implication` says which partial indexes have all rows, `indexes` makes a path of each index, and
`order` says which order a path gives.

Invariant: a path reads at least the rows that pass the conditions. Only `Access.conditions` need no second look.
"""
