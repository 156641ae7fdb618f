"""Functions of extensions. Each module is named after its extension; the `pgp` modules belong to pgcrypto.

These functions are always registered. The binder decides whether a name resolves to one of them, based on the
database's installed extensions and the search path (`bind.extensions`).
"""
