"""The operator classes and families of users.

`statements` makes and changes them, and `members` reads their operators and functions.
`hash_keys` is their one use: the key of PARTITION BY HASH.
"""
