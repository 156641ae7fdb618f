"""The command line and the HTTP port of real nodes, as an operator uses them."""

from __future__ import annotations

import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Mapping


def command(
    *arguments: object, settings: Mapping[str, str] | None = None, typed: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run `shardforge` with these variables besides, and this input."""
    return subprocess.run(
        [sys.executable, "-m", "shardforge", *map(str, arguments)],
        capture_output=True,
        text=True,
        input=typed,
        timeout=120,
        check=False,
        env={**os.environ, **(settings or {})},
    )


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
