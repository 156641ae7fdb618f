"""Defines the status that a node reports for its background jobs."""

import msgspec


class JobStatus(msgspec.Struct, array_like=True):
    """The status of all jobs with one name since the node started. Times are wall-clock, and 0 means never."""

    name: str
    lifetime: str
    running: int = 0
    succeeded_us: int = 0
    failures: int = 0
    failed_us: int = 0
    error: str = ""
    failing: bool = False
