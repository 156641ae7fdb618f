"""This package creates and alters enums, ranges, composite types, domains, casts, collations and text search objects.

`ddl.dispatch` calls the module that is named for the kind of object. `common` finds, renames and moves types of any
kind. `attribute_changes` updates the users of a row type whose fields change.
"""
