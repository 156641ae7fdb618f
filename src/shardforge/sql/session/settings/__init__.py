"""This package holds the run-time parameters of a session, and its roles.

`parameters` declares the parameters and checks their values. Each session has one `Settings` (`values.py`), which SET
changes and SHOW reads.

Invariant: a change is undone when its transaction or savepoint is rolled back, and SET LOCAL ends with its transaction.
"""
