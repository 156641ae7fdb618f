"""PostgreSQL's regular expressions, and the SQL functions that use them.

`translate` picks an engine for each pattern: Python's `re` where it is fast and agrees with PostgreSQL, otherwise RE2,
or the `regex` library for backreferences and lookaround. Every search is bounded: RE2 runs in linear time, and `regex`
has a timeout. `submatches` computes the capture groups where PostgreSQL's rules differ from the engine's.
"""
