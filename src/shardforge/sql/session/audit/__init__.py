"""This package writes the statements of a session to the audit log (docs/guides/audit.md).

    auditor     `Auditor`, which follows the statements of one session and numbers their lines
    entries     decides which lines a statement gets
    marks       the privileges of the audit role, which mark the relations for the object audit
    objects     names the objects of a line
    texts       keeps secrets out of a line
    row_counts  counts the rows of a result

Each hook tests `Settings.audit` first, so none of this runs for a statement while the log is off.

Invariant: a planned statement that gets a line starts only in `Session.run`, after that line is in the file. So a new
fast path needs no hook, and one that declines causes no second line.
"""

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: it works for one client
