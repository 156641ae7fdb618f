"""This package holds what a session owns beyond one statement, and must give up when it or its transaction ends.

advisory        its advisory locks
large_objects   the large objects that it has opened
temporary       its temporary tables and other temporary objects
"""
