"""Carries Raft messages, calls and answers between processes.

wire        serializes and deserializes them
peers       batches everything that one process sends to another into one frame
detours     relays through other nodes when the direct link is broken
"""
