"""The package needs no name that only Linux has, and on macOS it syncs with F_FULLFSYNC."""

from __future__ import annotations

import ast
import os
from pathlib import Path

import pytest

from tests.e2e.servers import ServerProcess
from tests.unit.project.test_tidy import FILES, name_of, tree

pytestmark = pytest.mark.e2e

ONLY_LINUX = {
    "errno": "EUCLEAN ENOMEDIUM EREMOTEIO ENOKEY EBADFD",
    "fcntl": "F_SETPIPE_SZ F_GETPIPE_SZ F_ADD_SEALS",
    "mmap": "MAP_POPULATE MADV_HUGEPAGE",
    "os": "fdatasync posix_fallocate posix_fadvise sched_getaffinity sched_setaffinity pipe2 eventfd memfd_create"
    " pidfd_open copy_file_range splice getrandom O_DIRECT O_NOATIME O_PATH O_TMPFILE",
    "resource": "prlimit RUSAGE_THREAD",
    "signal": "SIGRTMIN SIGPWR sigtimedwait sigwaitinfo",
    "socket": "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK SO_PEERCRED MSG_MORE SOCK_CLOEXEC SOCK_NONBLOCK",
    "time": "CLOCK_BOOTTIME pthread_getcpuclockid",
}

LIKE_MACOS = f"""
import errno, fcntl, importlib, os, resource

for module, names in {ONLY_LINUX!r}.items():
    for name in names.split():
        vars(importlib.import_module(module)).pop(name, None)
errno.errorcode = {{number: name for number, name in errno.errorcode.items() if hasattr(errno, name)}}

os.process_cpu_count = os.cpu_count
fcntl.F_FULLFSYNC = 51
fsync, other_fcntl, getrlimit, setrlimit = os.fsync, fcntl.fcntl, resource.getrlimit, resource.setrlimit

def noted(how, descriptor):
    with open(os.environ["SYNCS"], "a") as notes:
        print(how, os.readlink(f"/proc/self/fd/{{descriptor}}"), file=notes)
    fsync(descriptor)

def limit_files(which, limits):
    if limits[0] == resource.RLIM_INFINITY or limits[0] > 1024:
        raise ValueError("current limit exceeds maximum limit")

files = resource.RLIMIT_NOFILE
os.fsync = lambda descriptor: noted("weak", descriptor)
fcntl.fcntl = lambda file, command, *more: noted("full", file) if command == 51 else other_fcntl(file, command, *more)
resource.getrlimit = lambda which: (256, resource.RLIM_INFINITY) if which == files else getrlimit(which)
resource.setrlimit = lambda which, limits: (limit_files if which == files else setrlimit)(which, limits)
"""


def test_no_module_uses_a_name_of_linux_without_asking_for_it() -> None:
    for file in FILES:
        text = file.read_text(encoding="utf-8")
        suspects = {(module, name) for module, names in ONLY_LINUX.items() for name in names.split() if name in text}
        for node in ast.walk(tree(file)) if suspects else ():
            used = set()
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
                used = {(node.value.id, node.attr)}
            elif isinstance(node, ast.ImportFrom):
                used = {(node.module or "", alias.name) for alias in node.names}
            for module, name in used & suspects:
                assert f'hasattr({module}, "{name}")' in text, f"{name_of(file)} uses {module}.{name}"


def test_a_node_runs_without_those_names_and_syncs_each_commit_fully(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(LIKE_MACOS)
    syncs = tmp_path / "syncs"
    path = os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))
    node = ServerProcess(tmp_path / "node", settings={"PYTHONPATH": path, "SYNCS": str(syncs)})

    def syncs_of_the_log() -> int:
        return syncs.read_text().count(f"full {node.data}/shards/shard_001/wal/0")

    try:
        node.start()
        with node.connect() as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
            for number in range(5):
                before = syncs_of_the_log()
                connection.execute("INSERT INTO t VALUES (%s)", (number,))
                assert syncs_of_the_log() > before
        assert (node.data / "reserve").stat().st_blocks
        node.kill()
        node.start()
        with node.connect() as connection:
            assert connection.execute("SELECT count(*) FROM t").fetchone() == (5,)
        assert node.stop() == 0
    finally:
        node.kill()
    assert "weak" not in syncs.read_text()
