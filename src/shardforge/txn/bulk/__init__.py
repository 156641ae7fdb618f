"""Large transactions: streamed intents, loaded files and values in fragments."""
