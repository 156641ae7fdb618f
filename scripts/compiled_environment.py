"""Makes `.venv-compiled`, which has the package as people install it, and shares the libraries of `.venv`.

It does nothing while that environment is newer than the source. Only one build runs at a time.
Invariant: a build that is interrupted leaves no process and no unfinished file. The next one reuses its finished parts.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Final

PLAIN: Final = Path(".venv")
FAST: Final = Path(".venv-compiled")
BUILD: Final = Path("build")
SCRATCH: Final = BUILD / "scratch"
READY: Final = FAST / ".ready"
"""It exists once the environment is whole. Its time is that at which the build began to read the source."""
ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def is_current() -> bool:
    """Whether the environment is whole, and nothing that it was made from has changed since."""
    if not READY.exists():
        return False
    sources = [path for path in Path("src").rglob("*") if path.is_file() and path.suffix != ".pyc"]
    inputs = [PLAIN / ".runs", Path("hatch_build.py"), Path("pyproject.toml"), *sources]
    return max(path.stat().st_mtime_ns for path in inputs) <= READY.stat().st_mtime_ns


class Steps:
    """Runs the programs of a build. A signal ends the one that runs, with all its processes, and lets no other begin.

    The handler raises nothing. An exception could strike while a program is being started, and would leave it running.
    """

    def __init__(self, scratch: Path) -> None:
        self._environment = {**os.environ, "TMPDIR": str(scratch)}
        self._group = 0
        self._signal = 0

    def interrupt(self, number: int, _frame: object = None) -> None:
        """The handler of signals."""
        self._signal = number
        if self._group:
            with suppress(ProcessLookupError):  # all of its processes have ended
                os.killpg(self._group, signal.SIGKILL)

    def run(self, *command: Path | str) -> None:
        """Raises SystemExit if the program fails, or the build is interrupted."""
        with subprocess.Popen(command, env=self._environment, stdout=PIPE, stderr=STDOUT, process_group=0) as step:
            assert step.stdout is not None, "a pipe"
            self._group = step.pid
            if self._signal:
                self.interrupt(self._signal)
            for line in step.stdout:  # the pipe ends with the last process, and only then may their files be removed
                os.write(sys.stderr.fileno(), line)
            self._group = 0
        if self._signal:
            sys.exit(128 + self._signal)
        if step.returncode:
            sys.exit(f"{command[0]} has failed with status {step.returncode}.")


def build() -> None:
    """Bring the environment up to date. Raises SystemExit if that fails."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # while it waits for the lock, there is nothing to clean up
    with _only_build():
        if is_current():
            return
        steps = Steps(SCRATCH.resolve())
        for ending in ENDING_SIGNALS:
            signal.signal(ending, steps.interrupt)
        _remove_unfinished()  # what kill -9 has left
        SCRATCH.mkdir()
        try:
            (began := SCRATCH / "began").touch()
            steps.run(PLAIN / "bin" / "python", "-m", "build_backend")
            steps.run(PLAIN / "bin" / "hatchling", "build", "--target", "wheel", "--directory", SCRATCH)
            _install(next(SCRATCH.glob("*.whl")), steps)
            shutil.move(began, READY)
        finally:
            _remove_unfinished()


@contextmanager
def _only_build() -> Iterator[None]:
    """Wait for any other build: `make test-ci` may be typed while `make run` compiles in another terminal."""
    BUILD.mkdir(exist_ok=True)
    with (BUILD / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Another make is compiling here. This one waits for it.", file=sys.stderr)
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _install(wheel: Path, steps: Steps) -> None:
    READY.unlink(missing_ok=True)
    venv.create(FAST, clear=True, symlinks=True)
    libraries = Path(sysconfig.get_path("purelib", "venv", {"base": str(FAST)}))
    (libraries / "libraries.pth").write_text(sysconfig.get_path("purelib") + "\n", encoding="utf-8")
    install = ("pip", "install", "--quiet", "--compile-bytecode", "--no-deps")
    steps.run(PLAIN / "bin" / "uv", *install, "--python", FAST, wheel)


def _remove_unfinished() -> None:
    for unfinished in BUILD.glob("compiled/*/objects/*.new"):
        unfinished.unlink()
    if SCRATCH.exists():
        shutil.rmtree(SCRATCH)
    if FAST.exists() and not READY.exists():
        shutil.rmtree(FAST)


def refuse_failed_build() -> None:
    """Raise SystemExit if the build is plain in spite of a compiler, so that no test or benchmark runs on it."""
    for note in FAST.glob("lib/*/site-packages/shardforge/why_plain.txt"):
        from hatch_build import why_no_compiler  # a build that is up to date need not load Hatch

        if why_no_compiler() is None:
            sys.exit(f"The build is not compiled: {note.read_text(encoding='utf-8')}\nRemove {FAST} to try again.")


if __name__ == "__main__":
    build()
    refuse_failed_build()
