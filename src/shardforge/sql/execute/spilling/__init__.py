"""Rows that do not fit into the memory of a statement: rows in files, and sorting by merges."""
