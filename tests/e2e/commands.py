"""The command line and the HTTP port of real nodes, as an operator uses them."""

from __future__ import annotations

import os
import select
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path

from tests.e2e.forks import Fork
from tests.e2e.servers import ServerProcess

SECONDS_MAX = 120
"""How long a command may say nothing."""
END_SECONDS_MAX = 20


def command(
    *arguments: object, settings: Mapping[str, str] | None = None, typed: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run `shardforge` with these variables besides, and this input."""
    words = list(map(str, arguments))
    with tempfile.TemporaryDirectory() as folder:
        given, errors = Path(folder, "input"), Path(folder, "errors")
        given.write_text(typed)
        fork, said = Fork(words, settings or {}, errors, typed=given), b""
        try:
            while select.select([fork.stdout], [], [], SECONDS_MAX)[0] and (
                more := os.read(fork.stdout.fileno(), 1 << 16)
            ):
                said += more
            return subprocess.CompletedProcess(words, fork.wait(END_SECONDS_MAX), said.decode(), errors.read_text())
        finally:
            fork.kill()
            fork.stdout.close()


def command_at(node: ServerProcess, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run `shardforge` on a node's own machine, against that node."""
    if not node.prefix:
        return command(*arguments, "--host", f"127.0.0.1:{node.port}")
    line = node.command_line(*arguments)
    return subprocess.run(line, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)


def fetch(port: int, path: str, host: str = "127.0.0.1") -> tuple[int, str]:
    """The status and the text at a node's HTTP port; status 0 if nothing answers."""
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://{host}:{port}{path}", timeout=20
        ) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError:
        return 0, ""
