"""What events cost a core, in seconds."""

from __future__ import annotations

from typing import Final

KERNEL: Final = {"send": 9e-6, "recv": 3e-6, "epoll": 1.5e-6, "sleep": 5e-6, "sync": 100e-6, "hand-off": 20e-6}
"""These are estimated from the system calls of real nodes. A sync includes its thread and its wake-ups."""

WORK: Final = {"callbacks": 3e-6, "tasks": 20e-6, "futures": 5e-6, "peer_bytes": 0.3e-6, "sync": 150e-6}
"""With `--fixed-prices` these stand for the processor time, so that no count depends on the machine or the build.

They are a rough fit to the compiled build. A sync stands for its log entry, and the bytes from peers for their calls.
"""

STATEMENT: Final = {
    "read": 14e-6,
    "update": 50e-6,
    "transfer": 40e-6,
    "tenant": 180e-6,
    "simple-update": 40e-6,
    "application": 100e-6,
}
"""The fixed price of one statement of each load, at its client's process."""
