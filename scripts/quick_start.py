"""Runs a command of `shardforge` without waiting for the compiler: `python -m scripts.quick_start start`.

It runs the compiled build if that is up to date. Otherwise it runs the plain build, and compiles beside it for the next
start. The compiler ends when the command does.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from functools import partial
from typing import Final, NoReturn

from scripts import compiled_environment
from scripts.compiled_environment import BUILD, FAST, PLAIN

LOG: Final = BUILD / "compiler.log"
COMPILER: Final = (sys.executable, "-m", compiled_environment.__name__)
LOWEST_PRIORITY: Final = 19

STARTING: Final = """\
This is the plain build: reads take twice the processor time of the compiled build, and writes 1.5 times.
The compiler runs beside it at a low priority, for two to five minutes on two cores. Ctrl-C ends both.
Once it has ended, the next start is the compiled build.
"""
COMPILED: Final = "The compiler has ended. The next start is the compiled build."
FAILED: Final = f"The compiled build could not be made, so the next start is the plain one too. {LOG} says why."
INTERRUPTED: Final = "The compiler was stopped. It goes on at the next start, or with `make compiled`."


def say(text: str) -> None:
    """Standard output belongs to the command."""
    print(text, file=sys.stderr, flush=True)


def has_compiler() -> bool:
    """Whether C extensions can be made on this machine."""
    from hatch_build import why_no_compiler  # a start of the compiled build need not load Hatch

    return why_no_compiler() is None


def become_installed(arguments: list[str]) -> NoReturn:
    """Replace this process with the command of `.venv-compiled`."""
    program = FAST / "bin" / "shardforge"
    os.execv(program, [program, *arguments])


def run_beside_compiler(arguments: list[str]) -> int:
    """Run the command of the plain build while the other one is made. Returns the command's exit status."""
    say(STARTING)
    BUILD.mkdir(exist_ok=True)
    # The terminal sends these to the command too, which decides what they mean.
    for from_terminal in (signal.SIGINT, signal.SIGHUP):
        signal.signal(from_terminal, lambda *_: None)
    early: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: early.append(number))
    command = subprocess.Popen([PLAIN / "bin" / "shardforge", *arguments])
    signal.signal(signal.SIGTERM, lambda *_: command.terminate())
    if early:  # it came while the command was being started
        command.terminate()
    with LOG.open("w") as log:
        lower = partial(os.nice, LOWEST_PRIORITY)
        compiler = subprocess.Popen(COMPILER, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=lower)
    reporter = threading.Thread(target=report_end_of, args=(compiler,))
    reporter.start()
    status = command.wait()
    compiler.terminate()
    reporter.join()
    return status if status >= 0 else 128 - status


def report_end_of(compiler: subprocess.Popen[bytes]) -> None:
    """Wait for the compiler, and say which build the next start will be."""
    status = compiler.wait()
    if status < 0 or status > 128:
        say(INTERRUPTED)
    else:
        say(COMPILED if status == 0 and any(FAST.rglob("*.so")) else FAILED)


def main(arguments: list[str]) -> int:
    """Choose the build."""
    if not compiled_environment.is_current():
        if has_compiler():
            return run_beside_compiler(arguments)
        compiled_environment.build()  # this installs the plain wheel within seconds, and says why
    become_installed(arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
