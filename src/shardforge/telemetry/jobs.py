"""What a node reports of its background jobs."""

import msgspec


class JobStatus(msgspec.Struct, array_like=True):
    """All jobs of one name, since their node started. Times are by its wall clock, and 0 means never."""

    name: str
    lifetime: str
    running: int = 0
    succeeded_us: int = 0
    failures: int = 0
    failed_us: int = 0
    error: str = ""
    failing: bool = False
