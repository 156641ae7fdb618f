"""This package runs statements about one row or a few without operators, which saves their overhead.

An `Executable` finds out at compile time whether its plan qualifies: `point` reads one row by its primary key,
`fewrows` reads a few by an index, and `onerow` changes one. `firstlock` computes the first row that a change will lock,
so that a gateway can lock the rows of pipelined statements with one request.

Invariants:
- A fast path gives the same result as the operators, which run the statement whenever the fast path declines.
- A fast path that declines or raises has written nothing. A lock that it took stays with the transaction.
"""
