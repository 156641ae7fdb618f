"""Defines a shard's replicated state, and how a log entry changes it.

    descriptor      a shard's key span, epoch and replicas
    command         the commands in a shard's log, and the intents and commit records that they store
    application     the effect of each command on the engine
    description     the span and epoch as stored in the engine
    ledger          the state that one leader passes on to the next through the log
    dirty_prefixes  the key prefixes that may contain garbage
    terms           the recently applied terms, which prove that no commit was lost since an earlier state
    weights         the sizes of commands, and how large writes are split into several
    past_outcomes   the outcomes of commands that a replica has skipped

Nothing in this package waits. Invariant: the same commands in the same order produce the same state on every replica.
"""
