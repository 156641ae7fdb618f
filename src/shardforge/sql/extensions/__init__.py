"""Finds the extensions that can be installed, and the objects that belong to an installed one.

A `package.Package` holds the control files and versions of one extension. It is either `built_in` or comes from the
node's extension `folder`. `members` finds the objects of an installed extension. The statements are in
`sql.ddl.extensions`.

Invariant: files are read only to list, install and update extensions. Everything else uses the catalog, on any node.
"""

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot
