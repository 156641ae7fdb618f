"""Scenes of two and three sessions, which are played on ShardForge and on PostgreSQL, and judged.

`schemas` has the tables and statements, and `scenes` draws scenes from them. `playing` plays one on a stage, which is a
simulated cluster (`simulated`) or a real server (`servers`). `judge` compares the outcome with those of PostgreSQL,
which `reference` keeps. `search` is the command.
"""
