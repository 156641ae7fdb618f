"""This package carries Raft messages, calls and answers between processes.

wire        encodes and decodes them
peers       collects all that one process has for another in one frame
detours     sends by way of other nodes where the direct link is cut
"""
