"""Binds SQL/JSON: the `constructors` and IS JSON, the `queries` by a path, and JSON_TABLE (`table`).

They share the `clauses` FORMAT and RETURNING. `namesakes` lets a function of the user's keep one of these names, and
`mutability` tells what an index may hold. The nodes are in `bind/tree/sqljson.py`.
Source: PostgreSQL 18, section 9.16.
"""
