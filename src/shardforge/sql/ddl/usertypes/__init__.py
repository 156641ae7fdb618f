"""Creates and alters enums, ranges, composite types, domains, casts, collations and text search objects.

`ddl.dispatch` calls the module named after the kind of object. `common` resolves, renames and moves types of any kind.
`attribute_changes` updates the objects that use a row type when its fields change.
"""
