"""PostgreSQL's regular expressions, and the SQL functions that use them.

`translate` picks an engine for a pattern: Python's `re` where it is quick and agrees with PostgreSQL, otherwise RE2,
or `regex` for backreferences and look-around. No search is unbounded: RE2 takes linear time, and `regex` has a time
limit. `submatches` places the groups where PostgreSQL's rules differ from the engine's.
"""
