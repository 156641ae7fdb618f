"""This package defines what a shard's leader can be asked, and how its answer comes back.

    messages        the calls and their answers
    lock_messages   the calls by which a statement gets locks of several kinds in one step
    watch_messages  the call by which a change feed follows a leader's commits
    verdicts        the outcomes of a commit
    replies         delivers an answer to a callback

`shard/client/` makes the calls, and `shard/leader/` answers them.
"""
