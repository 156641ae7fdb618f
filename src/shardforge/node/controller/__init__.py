"""The leading node's control loop, which places, splits, merges and replaces replicas."""
