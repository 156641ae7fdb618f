"""This package runs the statements of one client in their transactions.

A protocol makes a `Session` (`session.py`) on the node's `Instance` (`instance.py`), which all sessions share. It calls
`prepare`, then `try_run` or `run`, then `finish_implicit`, or `fail` after an error, and `close` when the client is
gone. `execute` runs one text from beginning to end.

A session has three layers, and a module takes the lowest that it needs, or plain arguments. `Process` (`process.py`) is
the part that other sessions see. `SessionState` (`state.py`) adds the catalog view, the contexts and the open
transaction. `Session` adds running, commit and rollback. A command calls back into it only through `Runner`.

Invariants: one task at a time uses a session. After an error and `fail`, it is idle and its transaction holds nothing,
or it is in a failed block. Inside this package only `commands.dispatch` and `scripts` import `Session`.

    sub-packages       plan_cache  commands  transaction  settings  copy  info  cluster
    results            outcome  cursors
    between sessions   channels (LISTEN, NOTIFY)  advisory (locks)  process_ids
"""
