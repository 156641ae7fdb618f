"""Time slices of the event loop, and containers that long work uses without holding it."""
