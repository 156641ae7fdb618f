"""Background jobs of the node that need a session of their own.

analysis         evaluates index expressions for a table's statistics
conversions      converts catalog definitions that were stored by earlier releases
integrity        checks constraints and indexes against the rows
library_checks   checks whether an index's keys were built by a different version of ICU
rebuilds         rebuilds indexes and generated columns after the results of their functions have changed
"""
