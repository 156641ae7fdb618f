"""This package defines what the replicas of a shard agree on, and how a log entry changes that.

    descriptor      a shard's span of keys, its epoch and its replicas
    command         the commands in a shard's log, and the intents and records that they store
    application     what each command does to the engine
    description     the span and epoch as the engine stores them
    ledger          what one leader hands down to the next through the log
    dirt            the prefixes of the keys that may have garbage
    terms           the last applied terms, which prove that no commit was lost since a mark
    weights         the sizes of commands, and how large writes are cut into several
    past_outcomes   the outcomes of commands that a replica has skipped

Nothing here waits. Invariant: the same commands in the same order give the same state on every replica.
"""
