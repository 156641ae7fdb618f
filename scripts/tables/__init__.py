"""The programs that write the package's tables of data from a PostgreSQL server or from the C library.

They are run by hand, and only when a table has to change. Each says at its top what it needs.
"""
