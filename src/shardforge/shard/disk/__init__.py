"""This package manages the files of replicas, and the room that they take.

files       opens a replica's engine and log, installs a snapshot, and makes the files of a split's child
bootstrap   finds the shards of a data directory, and makes the first ones
split       decides what each half of a split holds
space       how full the node's disk is
full_disk   reserves room for a replica's writes, and refuses those that find none
"""
