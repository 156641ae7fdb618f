"""Index builds and table rewrites over the rows that a table has."""
