"""What can be installed as an extension, and what belongs to an installed one.

A `package.Package` has the control files and the versions of one extension. It is `built_in`, or comes from the node's
`folder`. `members` finds the objects of an installed extension. The statements are in `sql.ddl.extensions`.

Invariant: files are read only to list, install and update extensions. All else follows from the catalog, at any node.
"""

INTERRUPTIBLE = True  # the alarm may stop it: it works on its statement and on a snapshot of the catalog
