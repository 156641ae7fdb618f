"""What logical replication stores: publications, subscriptions, slots, and how far each subscription is."""
