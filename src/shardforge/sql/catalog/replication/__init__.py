"""The stored state of logical replication: publications, subscriptions, slots, and each subscription's progress."""
