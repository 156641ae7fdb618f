"""Defines the requests ("calls") that a shard's leader serves, and its responses ("answers").

    messages      base classes of calls and answers
    replies       delivery of an answer to a callback
    verdicts      the possible outcomes of a commit

Each of the other modules defines the calls for one topic. `shard/client/` sends them and `shard/leader/` handles them.
To add a call, define its class here with an unused tag, add its handler to the `HANDLERS` of a leader module, and write
its caller.
"""
