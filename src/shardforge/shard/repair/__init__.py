"""The detection and repair of damaged replicas."""
