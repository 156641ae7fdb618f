"""This package defines what a shard's leader can be asked, and how its answer comes back.

    messages      the base classes of calls and answers
    replies       delivers an answer to a callback
    verdicts      the outcomes of a commit

Each other module has the calls of one subject. `shard/client/` makes them, and `shard/leader/` answers them.
A new call takes three files: its class with a free tag here, its function in a module's `HANDLERS`, and its caller.
"""
