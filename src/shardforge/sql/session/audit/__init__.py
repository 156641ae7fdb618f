"""Writes a session's statements to the audit log (docs/guides/audit.md).

    auditor     `Auditor`, which tracks the statements of one session and numbers their log lines
    entries     decides which lines are logged for a statement
    marks       the audit role's privileges, which select the relations for object auditing
    objects     formats the object types and names in a line
    texts       redacts secrets from a line
    row_counts  counts the rows of a result

Every hook checks `Settings.audit` first, so none of this code runs while auditing is off.

Invariant: a planned statement that must be logged starts only in `Session.run`, after its line has been written to the
file. A new fast path therefore needs no hook, and one that declines does not cause a duplicate line.
"""

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client
