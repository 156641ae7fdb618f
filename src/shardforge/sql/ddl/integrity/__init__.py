"""This package checks a table's constraints and indexes against its rows, for `cluster verify --constraints`.

`tables` is the entry point. `rows` tests what one row decides, `keys` and `foreign_keys` compare rows, and `indexes`
compares entries with rows. DDL stops at the first violation, and may ask an index. These checks count all violations,
and sort the rows instead (`sorting`). `findings` has the results.

Invariant: nothing is written, no row is locked, and no index is read except to check that index.
"""
