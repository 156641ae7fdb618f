"""The entry point of `shardforge` and `python -m shardforge`."""

import os
import sys

MEMORY = "glibc.malloc.hugetlb=1:glibc.malloc.mmap_threshold=4194304:glibc.malloc.trim_threshold=4194304"
"""glibc malloc settings for a node.

Large values get 2 MB huge pages, so copying 50 MB takes 11 ms instead of 25. Values of 4 MB or more also grow in place.
By default glibc copies up to 32 MB to grow one, which blocks the event loop.
"""


def main() -> None:
    """Run the command line. For `start`, first configure the memory allocator."""
    if sys.argv[1:2] == ["start"]:
        _set_up_memory()
    from shardforge.cli.main import main as command  # imported late, so that a re-exec does not load it twice

    command()


def _set_up_memory() -> None:
    """Re-exec with the malloc settings, which glibc reads only at startup. Other C libraries ignore them."""
    tunables = os.environ.get("GLIBC_TUNABLES", "")
    if sys.platform != "linux" or "glibc.malloc.hugetlb" in tunables:
        return
    os.environ["GLIBC_TUNABLES"] = f"{tunables}:{MEMORY}" if tunables else MEMORY
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


if __name__ == "__main__":
    main()
