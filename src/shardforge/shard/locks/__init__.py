"""This package has the tables in which a leader notes what transactions hold, and who waits for them.

    queue       the holders and waiters of one lock
    locks       row locks in PostgreSQL's four strengths
    key_spans   a bounded number of spans that stand for any number of keys
    footprint   the few spans that other processes are told in place of a large commit's keys
    pending     the commits that have begun, and are not yet in the engine
    waits       all waits for locks on one node
    deadlock    finds the cycles among those waits

Table locks and advisory locks use `queue`, `waits` and `deadlock` too. All of this is only in memory.
"""
