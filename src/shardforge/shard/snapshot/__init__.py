"""This package transfers a replica's state to another node, for a follower that the log can no longer bring up to date.

The leader pins its engine's state and announces it. The follower pulls it in checksummed pieces (`fetch`) into an
engine beside its present one (`staging`), no faster than its `Pace` allows. `service` answers the pulls, and
`transfer` defines the messages.

Invariant: a snapshot is installed whole or not at all. A transfer that breaks off resumes at the last key.
"""
