"""Access paths: the ways to read one table."""
