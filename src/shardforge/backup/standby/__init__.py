"""A standby is a cluster that applies another one's backups as they appear. See docs/design/standby.md.

record   what the standby follows and how far it is, as a row of the meta shard
"""
