"""Checks a table's constraints and indexes against its rows, for `cluster verify --constraints`.

`tables` is the entry point. `rows` checks single-row constraints, `keys` and `foreign_keys` compare rows with each
other, and `indexes` compares index entries with rows. `findings` collects the results. Validation during DDL stops at
the first violation and may use an index. These checks instead count all violations and sort the rows (`sorting`).

Invariant: nothing is written, no row is locked, and no index is read except to check that index.
"""
