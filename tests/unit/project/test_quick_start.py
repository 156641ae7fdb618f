"""`make run` does not wait for the compiler. Small scripts stand in for Hatch, uv and the node."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import quick_start
from scripts.compiled_environment import Steps
from tests.e2e.waiting import until
from tests.paths import ROOT

PROGRAMS = {
    "shardforge": 'echo "plain $1"; exec cat',
    # It says that it has begun, and waits for a line that says what to put into the wheel. `cat` is its compiler.
    "hatchling": """
        mkdir -p build/compiled/abi/objects && touch build/compiled/abi/objects/half.new "$TMPDIR/temporary"
        cat never &
        echo "$! $(nice)" > begun
        read content < go_on
        kill $!
        echo "$content" > "$5/shardforge.whl"
    """,
    "python": "",
    "uv": """
        printf '#!/bin/sh\\necho "installed $1"' > .venv-compiled/bin/shardforge
        chmod +x .venv-compiled/bin/shardforge
        touch ".venv-compiled/$(cat "$8")"
    """,
}


class Project:
    def __init__(self, folder):
        self.folder = folder
        self.started = []
        (folder / ".venv" / "bin").mkdir(parents=True)
        (folder / "src").mkdir()
        for name in (".venv/.runs", "pyproject.toml", "src/module.py"):
            (folder / name).touch()
        (folder / "hatch_build.py").symlink_to(ROOT / "hatch_build.py")
        for name in ("begun", "go_on", "never"):
            os.mkfifo(folder / name)
        for name, text in PROGRAMS.items():
            (folder / ".venv" / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
            (folder / ".venv" / "bin" / name).chmod(0o755)

    def start(self, script="quick_start", compiler="true"):
        """In a process group of its own, as a terminal has it."""
        process = subprocess.Popen(
            [sys.executable, "-m", f"scripts.{script}", "start"],
            cwd=self.folder,
            env={**os.environ, "PYTHONPATH": str(ROOT), "CC": compiler},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        self.started.append(process)
        return process

    def compiler(self):
        """The process id and the niceness of the compiler, once it runs."""
        return [int(word) for word in (self.folder / "begun").read_text().split()]

    def finish_compiling(self, content="library.so"):
        (self.folder / "go_on").write_text(f"{content}\n")

    def made(self):
        found = [*self.folder.glob("build/**/*"), *self.folder.glob(".venv-compiled")]
        return {path.name for path in found if path.is_file() or path.name == ".venv-compiled"}


@pytest.fixture
def project(tmp_path):
    found = Project(tmp_path)
    yield found
    for process in found.started:
        with process:
            process.terminate()


def await_line(process, line):
    assert f"{line}\n" in process.stderr


def runs(pid):
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return state.strip()[:1] not in ("", "Z")


def test_the_plain_build_starts_at_once_and_the_next_start_is_compiled(project):
    first = project.start()
    assert first.stdout.readline() == "plain start\n"
    await_line(first, quick_start.STARTING.splitlines()[0])
    assert project.compiler()[1] == quick_start.LOWEST_PRIORITY
    project.finish_compiling()
    await_line(first, quick_start.COMPILED)
    assert first.poll() is None, "the node goes on"
    assert project.start().communicate() == ("installed start\n", "")


def test_a_source_that_was_edited_during_the_build_is_compiled_again(project):
    first = project.start()
    project.compiler()
    edited = project.folder / "src" / "module.py"
    began = project.folder / "build" / "scratch" / "began"
    until(lambda: edited.touch() or edited.stat().st_mtime_ns > began.stat().st_mtime_ns)  # the files' clock is coarse
    project.finish_compiling()
    await_line(first, quick_start.COMPILED)
    assert project.start().stdout.readline() == "plain start\n"


@pytest.mark.parametrize(
    ("end", "status"),
    [
        pytest.param(lambda process: os.killpg(process.pid, signal.SIGINT), 130, id="Ctrl-C"),
        pytest.param(lambda process: process.terminate(), 143, id="SIGTERM"),
        pytest.param(lambda process: process.stdin.close(), 0, id="the node ends"),
    ],
)
@pytest.mark.needs("ps")
def test_the_compiler_ends_with_the_node_and_leaves_nothing_unfinished(project, end, status):
    process = project.start()
    assert process.stdout.readline() == "plain start\n"
    compiler, _ = project.compiler()
    end(process)
    assert process.wait() == status
    assert quick_start.INTERRUPTED in process.stderr.read()
    until(lambda: not runs(compiler))
    assert project.made() == {"lock", "compiler.log"}


def test_a_signal_that_comes_while_a_step_is_started_ends_the_step(tmp_path):
    steps = Steps(tmp_path)
    steps.interrupt(signal.SIGTERM)
    with pytest.raises(SystemExit, match="143"):
        steps.run(sys.executable, "-c", "import time; time.sleep(3600)")


def test_a_build_that_came_out_plain_is_not_called_compiled(project):
    process = project.start()
    project.compiler()
    project.finish_compiling("module.py")
    await_line(process, quick_start.FAILED)


def test_without_a_compiler_the_plain_wheel_is_installed_first(project):
    process = project.start(compiler=str(Path("no", "such", "compiler")))
    project.compiler()
    project.finish_compiling("module.py")
    assert process.communicate() == ("installed start\n", "")


def test_a_second_build_waits_for_the_first_and_does_not_repeat_it(project):
    project.start()
    project.compiler()
    second = project.start("compiled_environment")
    assert "waits" in second.stderr.readline()
    project.finish_compiling()
    assert second.wait() == 0
