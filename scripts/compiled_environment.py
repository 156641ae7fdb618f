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
import tempfile
import venv
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Final

PLAIN: Final = Path(".venv")
FAST: Final = Path(".venv-compiled")
BUILD: Final = Path("build")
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


def build() -> None:
    """Bring the environment up to date. Raises CalledProcessError when a step fails."""
    with _only_build():
        if is_current():
            return
        with tempfile.TemporaryDirectory(dir=BUILD) as name:
            scratch = Path(name).resolve()
            began = scratch / "began"
            began.touch()
            try:
                _run([PLAIN / "bin" / "hatchling", "build", "--target", "wheel", "--directory", scratch], scratch)
                _install(next(scratch.glob("*.whl")), scratch)
                shutil.move(began, READY)
            finally:
                _remove_unfinished()


@contextmanager
def _only_build() -> Iterator[None]:
    """Wait for any other build: `make test` may be typed while `make run` compiles in another terminal."""
    BUILD.mkdir(exist_ok=True)
    with (BUILD / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Another make is compiling here. This one waits for it.", file=sys.stderr)
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _install(wheel: Path, scratch: Path) -> None:
    READY.unlink(missing_ok=True)
    venv.create(FAST, clear=True, symlinks=True)
    libraries = Path(sysconfig.get_path("purelib", "venv", {"base": str(FAST)}))
    (libraries / "libraries.pth").write_text(sysconfig.get_path("purelib") + "\n", encoding="utf-8")
    install = [PLAIN / "bin" / "uv", "pip", "install", "--quiet", "--compile-bytecode", "--no-deps"]
    _run([*install, "--python", FAST, wheel], scratch)


def _run(command: list[Path | str], scratch: Path) -> None:
    """Run a step in a process group of its own, so that an interruption ends the compiler's processes too."""
    environment = {**os.environ, "TMPDIR": str(scratch)}
    with subprocess.Popen(command, env=environment, stdout=PIPE, stderr=STDOUT, text=True, process_group=0) as step:
        assert step.stdout is not None, "a pipe"
        try:
            sys.stderr.writelines(step.stdout)
        except BaseException:
            with suppress(ProcessLookupError):  # all of them have ended
                os.killpg(step.pid, signal.SIGKILL)
            step.stdout.read()  # the pipe ends with the last of them, and only then may their files be removed
            raise
    if step.returncode:
        raise subprocess.CalledProcessError(step.returncode, str(command[0]))


def _remove_unfinished() -> None:
    for unfinished in BUILD.glob("compiled/*/objects/*.new"):
        unfinished.unlink()
    if FAST.exists() and not READY.exists():
        shutil.rmtree(FAST)


def _end(number: int, _frame: object) -> None:
    for ending in ENDING_SIGNALS:
        signal.signal(ending, signal.SIG_IGN)  # a second Ctrl-C must not interrupt the cleaning
    sys.exit(128 + number)


def main() -> None:
    """Build, until a signal ends it."""
    for ending in ENDING_SIGNALS:
        signal.signal(ending, _end)
    try:
        build()
    except subprocess.CalledProcessError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
