"""Functions of extensions. A module has its extension's name, and the `pgp` modules belong to pgcrypto.

These functions are always registered. The binder decides whether a name may mean one of them, by the database's
extensions and the search path (`bind.extensions`).
"""
