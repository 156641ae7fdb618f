"""Defines the in-memory tables in which a leader tracks locks, pending commits and their waiters.

    queue       the holders and waiters of one lock
    locks       row locks in PostgreSQL's four strengths
    claims      the key format of locks that expose an uncommitted value to other writers
    key_spans   a bounded set of spans that covers any number of keys
    footprint   the few spans that are sent to other processes instead of a large commit's keys
    pending     the commits that have started but are not yet in the engine
    waits       all lock waits on one node
    deadlock    finds cycles among those waits

Table locks and advisory locks also use `queue`, `waits` and `deadlock`. Nothing here is persisted.
"""
