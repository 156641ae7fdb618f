"""The binding of queries and their clauses."""
