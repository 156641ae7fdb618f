"""Manages the files of replicas and their disk space.

files       opens a replica's engine and log, installs snapshots, and creates the files of a split's child
bootstrap   discovers the shards in a data directory, and creates the initial ones
split       determines what each half of a split contains
space       tracks how full the node's disk is
full_disk   reserves space for a replica's writes, and rejects writes that do not fit
"""
