"""Runs all replicas of one node.

host                opens, finds and closes replicas, and routes Raft messages to them
ticker              the single timer that ticks all replicas
lease               checks whether a leader can serve reads without contacting its followers
idle                detects an idle node, so that periodic work can be skipped
snapshot_service    serves replica snapshots to other nodes
scrub               reads all files slowly, to detect corruption early
reopen              reopens a replica that stopped on a disk error
floors              keeps a replica from contradicting votes and acknowledgements that its disk may have lost
quarantine          stops serving a replica that may silently return wrong rows
"""
