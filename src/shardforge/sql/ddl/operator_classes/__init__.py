"""Implements user-defined operator classes and operator families.

`statements` creates and alters them, and `members` parses their operators and functions. Their only use is in the key
of PARTITION BY HASH, which `hash_keys` implements.
"""
