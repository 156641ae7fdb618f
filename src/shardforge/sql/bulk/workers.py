"""Manages the worker processes that run bulk jobs, such as loads and index builds, off the node's event loop.

A caller takes a worker from the node's pool (`Workers.take`), starts a job with a `Request`, and then calls the job's
methods by name through the returned `Work`. A process is started for the first job, and stays idle for a while in case
another follows. It receives one call at a time through a pipe, and exits when the node's end of that pipe closes.
Abandoning a job during a call kills its process. An in-memory node runs the jobs in its own process.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import logging
import os
import pkgutil
import select
import shutil
import struct
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, Protocol

import msgspec

from shardforge.config.resources import core_count
from shardforge.errors import StorageError
from shardforge.ports import Blocking
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.heap import trim
from shardforge.sql.bulk import messages
from shardforge.sql.bulk.messages import MadeFile, Request
from shardforge.sql.pgdata.modules import extension_modules
from shardforge.storage.files import failure

IDLE_SECONDS: Final = 60.0
TRIM_SECONDS: Final = 1.0
"""The idle time after which a worker returns its freed memory to the operating system."""
_JOBS: Final = {
    messages.LoadRequest: "jobs:Load",
    messages.EncodeRequest: "encoding:Encode",
    messages.CopyRequest: "jobs:Copying",
    messages.CheckRequest: "checking:Checking",
    messages.ColumnsRequest: "columns:Columns",
    messages.PagesRequest: "paging:Paging",
    messages.RestoreRequest: "backups:Restoring",
    messages.DigestRequest: "digesting:Digesting",
}
"""A job's module is imported on demand, because importing numpy and pyarrow takes longer than a small job."""
_COMMAND: Final = (
    "import sys; from shardforge.sql.pgdata.modules import register; register(*sys.argv[1:]); "
    "from shardforge.sql.bulk.workers import serve; serve()"
)
"""The arguments are the node's extension modules. They come first, because importing this module reads their rows."""
_WORKER_ENV: Final = {
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "OPENBLAS_NUM_THREADS": "1",  # its threads, which no job needs, would spin while numpy loads
    "MALLOC_MMAP_THRESHOLD_": str(1 << 30),
    "MALLOC_TRIM_THRESHOLD_": str(1 << 30),
}
"""Environment variables that make a worker reuse freed memory instead of returning it to the operating system.

Otherwise obtaining new pages takes a third of a job's time.
"""
_LENGTH: Final = struct.Struct("<I")

log = logging.getLogger("shardforge.bulk")


class Worker(Protocol):
    """Runs one job at a time."""

    def ask(self, message: bytes) -> bytes:
        """Send a request and block until the response arrives. The response is empty if the worker has died."""
        ...

    def is_alive(self) -> bool: ...
    def stop(self) -> None: ...


def call_worker(worker: Worker, method: str, arguments: Sequence[Any] = (), kind: Any = None) -> Any:
    """Call a method of the worker's job, and block until it returns a result of type `kind`. Raises StorageError."""
    response = memoryview(worker.ask(msgspec.msgpack.encode((method, arguments))))
    if not response:
        raise StorageError("a bulk worker process has exited", "58000")
    if response[0] != ord("+"):
        raise StorageError(*msgspec.msgpack.decode(response[1:]))
    return msgspec.msgpack.decode(response[1:], type=kind)


def _to_storage_error(error: Exception) -> StorageError:
    """Classify an error as a disk fault, which the node may work around, or as a bug in the job."""
    if isinstance(error, StorageError):
        return error
    if "No space left" in str(error):  # RocksDB provides no errno
        return StorageError("could not write a file: No space left on device", "53100")
    if isinstance(error, OSError) and error.errno:
        return failure(error, "write a file")
    log.error("bulk work failed", exc_info=error)
    return StorageError(f"bulk work failed: {type(error).__name__}: {error}", "XX000")


@cache
def _requests() -> msgspec.msgpack.Decoder[tuple[str, tuple[Request]]]:
    return msgspec.msgpack.Decoder(tuple[str, tuple[Request]])


class InPlace:
    """Runs jobs in the current process, which is either a worker process or the node itself."""

    def __init__(self) -> None:
        self.job: Any = None
        self._call_lock = threading.Lock()
        self._stopped = False

    def ask(self, message: bytes) -> bytes:
        """Execute a call, and return its encoded result or error."""
        try:
            with self._call_lock:
                return b"" if self._stopped else b"+" + msgspec.msgpack.encode(self._result(message))
        except Exception as error:  # noqa: BLE001 - the error is reported to the node
            reported = _to_storage_error(error)
            return b"-" + msgspec.msgpack.encode((reported.message, reported.sqlstate))
        finally:
            if self._stopped:
                self.stop()

    def _result(self, message: bytes) -> Any:
        method, arguments = msgspec.msgpack.decode(message)
        if method == "warm":
            importlib.import_module("shardforge.sql.bulk.columns")
        elif method == "begin":
            _, [request] = _requests().decode(message)
            self.job = pkgutil.resolve_name(f"shardforge.sql.bulk.{_JOBS[type(request)]}")(request)
        elif method == "end":
            self._end()
        else:
            return getattr(self.job, method)(*arguments)
        return None

    def _end(self) -> None:
        job, self.job = self.job, None
        if job is not None:
            job.close()

    def is_alive(self) -> bool:
        """Whether it has not been stopped."""
        return not self._stopped

    def stop(self) -> None:
        """Close the job. A thread cannot be interrupted, so if a call is in progress, the job is closed after it."""
        self._stopped = True
        if self._call_lock.acquire(blocking=False):
            try:
                self._end()
            finally:
                self._call_lock.release()


class Process:
    """Runs jobs in a child process."""

    def __init__(self) -> None:
        environment = {**os.environ, **_WORKER_ENV, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-c", _COMMAND, *extension_modules()],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment,
            start_new_session=True,  # a keyboard interrupt should reach only the node
        )

    def ask(self, message: bytes) -> bytes:
        """Send a message through one pipe, and read the answer from the other."""
        requests, responses = self._process.stdin, self._process.stdout
        assert requests is not None, "a pipe"
        assert responses is not None, "a pipe"
        try:
            _write(requests, message)
            return _read(responses)
        except OSError:
            return b""

    def is_alive(self) -> bool:
        """Whether the process runs."""
        return self._process.poll() is None

    def stop(self) -> None:
        """Kill the process, and close its pipes."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None, "a pipe"
            try:
                pipe.close()
            except OSError:
                log.debug("discarding unsent data for a stopped worker")


def _write(pipe: IO[bytes], data: bytes) -> None:
    pipe.write(_LENGTH.pack(len(data)))
    pipe.write(data)
    pipe.flush()


def _read(pipe: IO[bytes]) -> bytes:
    """Read one message. Returns b"" if the pipe is closed before or during it."""
    head = pipe.read(_LENGTH.size)
    size = _LENGTH.unpack(head)[0] if len(head) == _LENGTH.size else 0
    message = pipe.read(size)
    return message if len(message) == size else b""


class _NoPandas:
    """An import hook that hides pandas. pyarrow imports it if it is installed, which takes longer than a small job."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> None:
        """Report pandas as not installed."""
        if name == "pandas":
            raise ModuleNotFoundError(name, name=name)


def serve() -> None:
    """The worker's main loop: serve requests from the pipe until it is closed."""
    gc.disable()  # jobs create no cycles, and the collector would scan millions of small objects
    sys.meta_path.insert(0, _NoPandas())
    importlib.import_module("shardforge.storage.sst.long_scans")  # preload it while the node prepares a job
    source, target = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # redirect anything that a library prints to the log
    worker = InPlace()
    while message := _read(source):
        _write(target, worker.ask(message))
        # Between jobs, return freed memory, because the worker may idle for a minute while the node needs it. Wait
        # briefly first, so that a job that follows at once can reuse the memory.
        if worker.job is None and not select.select([source], [], [], TRIM_SECONDS)[0]:
            trim()


class Launcher(NamedTuple):
    """Specifies how a node starts its workers, and their limits."""

    start: Callable[[], Worker]
    cores: int = 2
    """The maximum number of workers per statement. The node may have twice as many."""
    worker_bytes: int = 0
    """The memory reserved for each worker."""


PROCESSES: Final = Launcher(Process, max(2, core_count()), 192 << 20)


class Work:
    """The event loop's handle on a job. The caller must always call `close`."""

    def __init__(self, workers: Workers, worker: Worker, folder: Path) -> None:
        self.folder = folder
        self.plain = workers.in_memory
        self.blocking = workers.blocking
        self._workers = workers
        self._worker: Worker | None = worker
        self._busy = False
        self._paths = 0

    def new_path(self, kind: str) -> Path:
        """Return an unused path in the job's directory."""
        self._paths += 1
        return self.folder / f"{kind}.{self._paths}"

    async def call(self, method: str, *arguments: Any, kind: Any = None) -> Any:
        """Call a method of the job and return its result. Raises StorageError."""
        if self._worker is None:  # a load's commit may briefly continue after its session has abandoned it
            raise StorageError("the load was abandoned before its files were written", "58000")
        self._busy = True
        try:
            found = await self.blocking.run(partial(call_worker, self._worker, method, arguments, kind))
        except OSError as error:
            raise failure(error, "write a file") from error
        self._busy = False
        return found

    async def begin(self, request: Request) -> None:
        """Start the job that `request` describes."""
        await self.call("begin", request)

    async def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Make the job write its sorted keys as versions at `timestamp`, starting a new file at each boundary key."""
        files: list[MadeFile] = await self.call("write", timestamp, boundaries, kind=list[MadeFile])
        return files

    async def __aenter__(self) -> Work:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Finish or abandon the job, and release its worker."""
        worker, self._worker = self._worker, None
        if worker is not None:
            await self._workers.release(worker, self.folder, usable=not self._busy)


class Workers:
    """A node's pool of workers. `choice` decides which jobs they run."""

    def __init__(
        self,
        blocking: Blocking,
        folder: Path | None,
        budget: Budget,
        setting: str,
        counts: Counter[tuple[str, str]],
        launcher: Launcher | None = None,
    ) -> None:
        """Files are written in `folder`. If it is None, they are for in-memory engines, and no process is started.

        `setting` is the node's `bulk_work`, and `counts` counts its jobs by kind and execution path.
        """
        self.blocking = blocking
        self.in_memory = folder is None
        self.setting = setting
        self.counts = counts
        self._launcher = launcher or (Launcher(InPlace) if folder is None else PROCESSES)
        self._folder = folder
        self._budget = budget
        self._cleared = False
        self._cleanup_lock = threading.Lock()
        self._idle: dict[Worker, asyncio.TimerHandle] = {}
        """The idle workers, each with the timer that stops it."""
        self._count = 0
        self._warm_lock = asyncio.Lock()

    @property
    def memory(self) -> int:
        """The memory reserved for the worker processes, in bytes."""
        return (self._count + len(self._idle)) * self._launcher.worker_bytes

    @property
    def _max_workers(self) -> int:
        """The maximum number of workers, given the free memory and the cores.

        It is at least one, because a row-by-row load would need more memory than one worker does.
        """
        _, cores, worker_bytes = self._launcher
        return min(max((self.memory + self._budget.free) // worker_bytes, 1), 2 * cores) if worker_bytes else 2 * cores

    @property
    def available(self) -> bool:
        """Whether another job can begin."""
        return self._count < self._max_workers

    @property
    def spare(self) -> int:
        """The number of workers that one statement may take now, leaving some for other statements."""
        return min(self._launcher.cores, max((self._max_workers - self._count + 1) // 2, 1))

    async def take(self) -> Work:
        """Acquire a worker, and create a directory for its files."""
        self._count += 1
        try:
            folder = await self.blocking.run(self._new_folder)
            if (worker := self._take_idle()) is None:
                worker = await self.blocking.run(self._launcher.start)
        except BaseException as error:
            self._count -= 1
            if isinstance(error, OSError):
                raise failure(error, "begin bulk work") from error
            raise
        return Work(self, worker, folder)

    async def warm(self) -> None:
        """Start a worker and wait until it has loaded its libraries, in preparation for a job."""
        async with self._warm_lock:
            if not self._idle and not self._count and self.setting != "rows":
                with suppress(StorageError):  # the job itself retries, and reports the error
                    async with await self.take() as work:
                        await work.call("warm")

    def _take_idle(self) -> Worker | None:
        """Take the most recently used live worker, so that surplus workers time out."""
        while self._idle:
            worker, timer = self._idle.popitem()
            timer.cancel()
            if worker.is_alive():
                return worker
            worker.stop()
        return None

    def _new_folder(self) -> Path:
        if self._folder is None:
            return Path(tempfile.mkdtemp(prefix="shardforge-"))
        with self._cleanup_lock:  # no job may create its directory while another thread removes leftovers
            if not self._cleared:
                shutil.rmtree(self._folder, ignore_errors=True)
                self._cleared = True
        self._folder.mkdir(mode=0o700, exist_ok=True)
        return Path(tempfile.mkdtemp(dir=self._folder))

    async def release(self, worker: Worker, folder: Path, *, usable: bool) -> None:
        """Clean up after a job. The worker returns to the pool, unless it was interrupted in a call."""

        def clean() -> None:
            try:
                call_worker(worker, "end") if usable else worker.stop()
            finally:
                shutil.rmtree(folder, ignore_errors=True)

        try:
            await self.blocking.run(clean)
            if usable:
                self._idle[worker] = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._end_idle, worker)
        except (StorageError, OSError) as error:
            log.info("%s", error)
            worker.stop()
        finally:
            self._count -= 1

    def _end_idle(self, worker: Worker) -> None:
        """Stop a worker whose idle timeout has expired."""
        del self._idle[worker]
        worker.stop()

    def close(self) -> None:
        """Stop all idle workers."""
        while worker := self._take_idle():
            worker.stop()
