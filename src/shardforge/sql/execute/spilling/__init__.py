"""Rows that do not fit into the memory of a statement: its disk space, rows in files, and sorting by merges."""
