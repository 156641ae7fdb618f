"""Implements the commands that apply to every kind of object, except DROP, which is in `ddl.drop`.

lookup     resolves the name in a command to an address, checks ownership, and locks the object
commands   COMMENT, RENAME TO, OWNER TO and SET SCHEMA
conflicts  checks that an object's new name is available
renames    renames columns, constraints and triggers, whose descendants and partitions must follow
"""
