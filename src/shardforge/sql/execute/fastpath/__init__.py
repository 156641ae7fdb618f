"""This package runs statements about one row or a few in one step, which saves a task and mostly a snapshot.

An `Executable` finds out at compile time whether its plan qualifies: `at_once` steps the cursors of a query for few
rows, and `onerow` changes one row without operators.

Invariants:
- A fast path gives the same result as the ordinary way, which the statement takes whenever the fast path declines.
- A fast path that declines or raises has written nothing. A lock that it took stays with the transaction.
"""
