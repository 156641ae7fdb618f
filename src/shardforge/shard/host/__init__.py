"""This package runs all replicas of one node.

host                opens, finds and closes the replicas, and passes Raft messages to them
clockwork           the one timer that ticks them
lease               tells whether a leader may still read without asking the others
rest                tells when periodic work can be left out, because nothing happens
snapshot_service    answers other nodes that fetch the state of a replica
scrub               reads all files slowly, to find damage early
reopen              opens a replica again that its disk has stopped
floors              makes a replica keep the promises that its disk may have forgotten
"""
