"""Checks a table's constraints and indexes against its rows, for `cluster verify --constraints`.

`tables` is the entry point. `rows` checks single-row constraints, `keys` and `foreign_keys` compare rows with each
other, and `indexes` compares index entries with rows. `findings` collects the results.

Unlike validation during DDL, these checks count all violations instead of stopping at the first. They also do not trust
indexes, so they compare rows by sorting them (`sorting`).

Invariant: nothing is written, no row is locked, and no index is read except to check that index.
"""
