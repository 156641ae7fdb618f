"""A model of the commit protocol: rules R1 to R8 and R10 of the architecture page as a small program.

A schedule is a small cluster that lives for some seconds of invented time. Each `yield` is a moment in which anything
else may happen: another transaction, a new leader, a lost message, a dead process. Afterwards `judge` looks at the
history. A mutant is the protocol without one rule, and `broken("name")` stands where that rule is.

Read `leader` first, because its calls are the protocol. `transaction` makes them. `lone_changes` has the commit by one
call, `copies` has the reads at other processes, `replicated` has the caches of replicated tables, `process` has DDL and
death, and `world` has time and faults. The model shares no code with the product.

    python -m tests.property.commit_model --schedules 100000    # a longer search than the test's
    python -m tests.property.commit_model --mutants             # new seeds for `mutants`, after a change of the model
"""
