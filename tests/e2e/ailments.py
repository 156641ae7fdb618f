"""Makes real nodes sick: their syncs hang, or their processes are throttled. `Proxies` spoil their links."""

from __future__ import annotations

import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.servers import ServerProcess

LIBRARY = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <unistd.h>

static int when_let(const char *name, int descriptor) {
    char gate[4096];
    snprintf(gate, sizeof gate, "%s/%d", GATES, getpid());
    while (access(gate, F_OK) == 0) usleep(20000);
    return ((int (*)(int)) dlsym(RTLD_NEXT, name))(descriptor);
}

int fsync(int descriptor) { return when_let("fsync", descriptor); }
int fdatasync(int descriptor) { return when_let("fdatasync", descriptor); }
"""
RUNS_SECONDS, STANDS_SECONDS = 0.01, 0.09


class Disks:
    """The disks of the nodes that start with `settings`. A sync waits while a file has the process's id as its name."""

    def __init__(self, folder: Path) -> None:
        self._gates, library = folder / "hung", folder / "hung_disks.so"
        self._gates.mkdir(parents=True)
        command = ["cc", "-shared", "-fPIC", f'-DGATES="{self._gates}"', "-xc", "-", "-o", str(library), "-ldl"]
        subprocess.run(command, input=LIBRARY, text=True, check=True)
        self.settings = {"LD_PRELOAD": str(library), "UV_USE_IO_URING": "0"}

    @contextmanager
    def hung(self, node: ServerProcess) -> Iterator[None]:
        """Let no sync of a node return."""
        gate = self._gates / str(node.process.pid)
        gate.touch()
        try:
            yield
        finally:
            gate.unlink()


@contextmanager
def throttled(node: ServerProcess) -> Iterator[None]:
    """Let a node run for only a tenth of the time."""
    over = threading.Event()

    def throttle() -> None:
        while not over.wait(RUNS_SECONDS):
            node.send(signal.SIGSTOP)
            over.wait(STANDS_SECONDS)
            node.send(signal.SIGCONT)

    thread = threading.Thread(target=throttle, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
