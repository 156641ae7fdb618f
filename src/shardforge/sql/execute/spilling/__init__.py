"""Rows that do not fit into the memory of a statement: their sizes and accounts, rows in files, and merges."""
