"""Calls between nodes, and between the processes that run on them.

A `Method` names a call and its types. The callee is one of these:

    calls      a node, whichever process runs there; or the controller
    processes  one incarnation of a process, or all that are on the roster

The other modules build on these two:

    links      messages to a process that arrive in order and once
    questions  a question that each process answers by the same function
    peers      the other processes, where a death counts only after the work that it requires
    retry      repeats what has failed, with pauses that grow

The calls to a shard's leader name a tenure, so they are in `shard/client/client.py`.

Invariant: a call without an answer may have been carried out, and may yet be. So each handler bears late copies.
"""
