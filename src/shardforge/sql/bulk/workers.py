"""Processes that do bulk work, so that the node's own goes on; or the same in place, for simulations and tests.

A process is started for the first job and waits a while for the next one. It is told what to do through a pipe, a call
at a time, and ends with the node, whose end of the pipe it reads. Who gives a job up ends its process.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import logging
import os
import select
import shutil
import struct
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, Protocol, TypeVar

import msgspec

from shardforge.config.resources import core_count
from shardforge.errors import StorageError
from shardforge.ports import Blocking
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.heap import trim
from shardforge.sql.bulk.digesting import Digesting
from shardforge.sql.bulk.messages import (
    CheckRequest,
    ColumnsRequest,
    DigestRequest,
    EncodeRequest,
    LoadRequest,
    PagesRequest,
    Request,
    RestoreRequest,
)
from shardforge.storage.damage import DamageError
from shardforge.storage.files import NoSpaceError, failure

if TYPE_CHECKING:
    from shardforge.sql.bulk.backups import Restoring
    from shardforge.sql.bulk.checking import Checking
    from shardforge.sql.bulk.columns import Columns
    from shardforge.sql.bulk.encoding import Encode
    from shardforge.sql.bulk.jobs import Copying, Load
    from shardforge.sql.bulk.paging import Paging

T = TypeVar("T")

IDLE_SECONDS: Final = 60.0
TRIM_SECONDS: Final = 1.0
"""After so long without a job, a process gives back the memory that it has freed."""
CORES: Final = max(2, core_count())
WORKERS_MAX: Final = 2 * CORES
"""Jobs beyond that are refused, and done row by row."""
WORKER_BYTES: Final = 192 << 20
"""The memory that is reserved for each process."""
_COMMAND: Final = "from shardforge.sql.bulk.workers import serve; serve()"
_MEMORY: Final = {
    "ARROW_DEFAULT_MEMORY_POOL": "system",
    "OPENBLAS_NUM_THREADS": "1",  # its threads, which no job needs, would spin while numpy loads
    "MALLOC_MMAP_THRESHOLD_": str(1 << 30),
    "MALLOC_TRIM_THRESHOLD_": str(1 << 30),
}
"""Within a job, memory is used again and not given back: fresh pages take a third of the time otherwise."""
_LENGTH: Final = struct.Struct("<I")

log = logging.getLogger("shardforge.bulk")


class WorkerError(StorageError):
    """A worker ended, or could not do what it was told."""


class Worker(Protocol):
    """Does one job at a time. Both calls block."""

    def begin(self, request: Request) -> None:
        """Take a job."""
        ...

    def call(self, method: str, arguments: tuple[Any, ...], kind: Any) -> Any:
        """The result of a method of the job, which is of type `kind`. Raises: WorkerError."""
        ...

    def end(self) -> None:
        """The job is over."""
        ...

    def stop(self) -> None:
        """End at once."""
        ...


def _job_of(request: Request) -> Load | Encode | Copying | Checking | Columns | Paging | Restoring | Digesting:
    if isinstance(request, PagesRequest):
        from shardforge.sql.bulk.paging import Paging

        return Paging(request)
    if isinstance(request, RestoreRequest):
        from shardforge.sql.bulk.backups import Restoring

        return Restoring(request)
    from shardforge.sql.bulk.checking import Checking  # loads numpy and pyarrow
    from shardforge.sql.bulk.columns import Columns
    from shardforge.sql.bulk.encoding import Encode
    from shardforge.sql.bulk.jobs import Copying, Load

    if isinstance(request, LoadRequest):
        return Load(request)
    if isinstance(request, CheckRequest):
        return Checking(request)
    if isinstance(request, DigestRequest):
        return Digesting(request)
    if isinstance(request, ColumnsRequest):
        return Columns(request)
    return Encode(request) if isinstance(request, EncodeRequest) else Copying(request)


class InPlace:
    """Works in this process."""

    def __init__(self) -> None:
        self._job: Any = None
        self._calling = threading.Lock()
        self._stopped = False

    @property
    def has_job(self) -> bool:
        """Whether a job has begun and not ended."""
        return self._job is not None

    def begin(self, request: Request) -> None:
        """Make the job in this process."""
        self._job = _job_of(request)

    def call(self, method: str, arguments: tuple[Any, ...], kind: Any) -> Any:
        """Call a method of the job directly."""
        del kind
        try:
            with self._calling:
                return getattr(self._job, method)(*arguments)
        finally:
            if self._stopped:
                self.stop()

    def end(self) -> None:
        """Close the job, if there is one."""
        if self._job is not None:
            self._job.close()
            self._job = None

    def stop(self) -> None:
        """Close the job. No thread can be stopped, so a call that is under way does that at its end."""
        self._stopped = True
        if self._calling.acquire(blocking=False):
            try:
                self.end()
            finally:
                self._calling.release()


class Process:
    """Works in a process of its own."""

    def __init__(self) -> None:
        environment = {**os.environ, **_MEMORY, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-c", _COMMAND],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment,
            start_new_session=True,  # an interrupt from the keyboard is for the node
        )

    def begin(self, request: Request) -> None:
        """Give the process a job."""
        self._ask("begin", (request,))

    def call(self, method: str, arguments: tuple[Any, ...], kind: Any) -> Any:
        """Have the process call a method of its job, and decode the result as `kind`. Raises WorkerError."""
        return msgspec.msgpack.decode(self._ask(method, arguments), type=kind)

    def end(self) -> None:
        """Tell the process that its job is over."""
        self._ask("end", ())

    def _ask(self, method: str, arguments: tuple[Any, ...]) -> memoryview:
        out, back = self._process.stdin, self._process.stdout
        assert out is not None, "a pipe"
        assert back is not None, "a pipe"
        try:
            _write(out, msgspec.msgpack.encode((method, arguments)))
            answer = _read(back)
        except OSError:
            answer = b""
        if not answer:
            raise WorkerError("a process for bulk work has ended", "58000")
        if answer[:1] != b"+":
            reason = answer[1:].decode(errors="replace")
            if "No space left" in reason:
                raise NoSpaceError("could not write a file: No space left on device", detail=reason)
            is_damage = reason.startswith(f"{DamageError.__name__}:")
            raise WorkerError(f"bulk work failed: {reason}", DamageError.default_sqlstate if is_damage else "XX000")
        return memoryview(answer)[1:]

    def stop(self) -> None:
        """Kill the process, and close its pipes."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None, "a pipe"
            try:
                pipe.close()
            except OSError:
                log.debug("what was written to a worker is lost with it")


def _write(pipe: IO[bytes], data: bytes) -> None:
    pipe.write(_LENGTH.pack(len(data)))
    pipe.write(data)
    pipe.flush()


def _read(pipe: IO[bytes]) -> bytes:
    """One message; b"" at the end."""
    head = pipe.read(_LENGTH.size)
    return pipe.read(_LENGTH.unpack(head)[0]) if len(head) == _LENGTH.size else b""


class _NoPandas:
    """pyarrow loads pandas where it is installed, which takes longer than a small job."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> None:
        """Say that there is none."""
        if name == "pandas":
            raise ModuleNotFoundError(name, name=name)


def serve() -> None:
    """The worker's side: do what comes through the pipe until it ends."""
    gc.disable()  # nothing here has cycles, and millions of small objects are looked at for them
    sys.meta_path.insert(0, _NoPandas())
    importlib.import_module("shardforge.storage.sst.long_scans")  # while the node prepares the first job
    requests = msgspec.msgpack.Decoder(tuple[str, tuple[Request]])
    calls = msgspec.msgpack.Decoder(tuple[str, tuple[Any, ...]])
    source, target = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # whatever a library prints goes to the log
    worker, is_new = InPlace(), True
    while message := _read(source):
        try:
            method, arguments = calls.decode(message)
            if is_new and method == "end":  # it is only being warmed. A backup needs a fifth of these modules
                importlib.import_module("shardforge.sql.bulk.jobs")
            is_new = False
            if method == "begin":
                worker.end()
                worker.begin(requests.decode(message)[1][0])
                found = None
            elif method == "end":
                found = worker.end()  # type: ignore[func-returns-value]
            else:
                found = worker.call(method, arguments, None)
            answer = b"+" + msgspec.msgpack.encode(found)
        except Exception as error:  # noqa: BLE001 - the node is told
            answer = b"-" + f"{type(error).__name__}: {error}".encode()
        _write(target, answer)
        # It may wait for a minute, while the node needs the memory. A job that follows at once needs it again.
        if not worker.has_job and not select.select([source], [], [], TRIM_SECONDS)[0]:
            trim()


class Work:
    """A job as the event loop sees it. Leave it by `close`, whatever happens."""

    def __init__(self, workers: Workers, worker: Worker, folder: Path) -> None:
        self.folder = folder
        self.plain = workers.in_place
        self.blocking = workers.blocking
        self._workers = workers
        self._worker: Worker | None = worker
        self._busy = False
        self._paths = 0

    def new_path(self, kind: str) -> Path:
        """A path in the job's folder that nothing has yet."""
        self._paths += 1
        return self.folder / f"{kind}.{self._paths}"

    async def call(self, method: str, *arguments: Any, kind: Any = None) -> Any:
        """The result of a method of the job. Raises: WorkerError."""
        if self._worker is None:  # the commit of a load goes on for a moment when its session has given it up
            raise WorkerError("the load was given up before its files were written", "58000")
        return await self._run(partial(self._worker.call, method, arguments, kind))

    async def begin(self, request: Request) -> None:
        """Say what is to be done. Raises: WorkerError."""
        assert self._worker is not None, "the job is not over"
        await self._run(partial(self._worker.begin, request))

    async def _run(self, call: Callable[[], T]) -> T:
        self._busy = True
        try:
            found = await self._workers.blocking.run(call)
        except OSError as error:
            raise failure(error, "write a file") from error
        self._busy = False
        return found

    async def __aenter__(self) -> Work:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """The job is over, or given up."""
        worker, self._worker = self._worker, None
        if worker is not None:
            await self._workers.release(worker, self.folder, usable=not self._busy)


class Workers:
    """The workers of a node."""

    def __init__(self, blocking: Blocking, folder: Path | None, budget: Budget) -> None:
        """`folder`: where files are made; None: work in place, and make them for engines in memory."""
        self.blocking = blocking
        self.in_place = folder is None
        self._folder = folder
        self._budget = budget
        self._cleared = False
        self._clearing = threading.Lock()
        self._idle: dict[Worker, asyncio.TimerHandle] = {}
        """The workers that wait for a job, each with the timer that ends it."""
        self._count = 0
        self._warming = asyncio.Lock()
        self._forgone = 0
        """The rows of the jobs that were not worth a start, since a pause of `IDLE_SECONDS`."""
        self._forgone_at = 0.0

    @property
    def memory(self) -> int:
        """The bytes that are reserved for the processes."""
        return 0 if self.in_place else (self._count + len(self._idle)) * WORKER_BYTES

    @property
    def _most(self) -> int:
        """How many there is room for. One may always work: row by row, a load would need more memory than it."""
        if self.in_place:
            return WORKERS_MAX
        return min(max((self.memory + self._budget.free) // WORKER_BYTES, 1), WORKERS_MAX)

    @property
    def available(self) -> bool:
        """Whether another job can begin."""
        return self._count < self._most

    @property
    def spare(self) -> int:
        """How many one statement may have now: others find some too. In place it is the same on every machine."""
        return min(2 if self.in_place else CORES, max(self._most - self._count + 1, 0) // 2)

    @property
    def is_warm(self) -> bool:
        """Whether a worker waits for a job."""
        return bool(self._idle)

    def is_worth(self, rows: int, start_rows: int) -> bool:
        """Whether a worker should do a job of so many rows, if its start costs as much as `start_rows` without one.

        Small jobs add up. So a restore of many small tables gets a worker too, and one statement alone does not.
        """
        now = asyncio.get_running_loop().time()
        self._forgone = rows + (self._forgone if now - self._forgone_at < IDLE_SECONDS else 0)
        self._forgone_at = now
        if not self.is_warm and self._forgone < start_rows:
            return False
        self._forgone = 0
        return True

    async def take(self) -> Work:
        """A worker, and a folder for its files."""
        self._count += 1
        try:
            folder = await self.blocking.run(self._new_folder)
            worker = self._woken() if self._idle else await self.blocking.run(self._started)
        except BaseException as error:
            self._count -= 1
            if isinstance(error, OSError):
                raise failure(error, "begin bulk work") from error
            raise
        return Work(self, worker, folder)

    async def warm(self) -> None:
        """Return when a worker has loaded its libraries, for a job that is to come."""
        async with self._warming:
            if self.available and not self._idle and not self._count:
                await (await self.take()).close()

    def _woken(self) -> Worker:
        """Take the worker that has worked last, so that those that are too many end."""
        worker, timer = self._idle.popitem()
        timer.cancel()
        return worker

    def _started(self) -> Worker:
        return InPlace() if self.in_place else Process()

    def _new_folder(self) -> Path:
        if self._folder is None:
            return Path(tempfile.mkdtemp(prefix="shardforge-"))
        with self._clearing:  # no job makes its folder while another thread removes those of an earlier start
            if not self._cleared:
                shutil.rmtree(self._folder, ignore_errors=True)
                self._cleared = True
        self._folder.mkdir(mode=0o700, exist_ok=True)
        return Path(tempfile.mkdtemp(dir=self._folder))

    async def release(self, worker: Worker, folder: Path, *, usable: bool) -> None:
        """A job is over. Unless its worker is in the middle of something, another one may have it."""

        def clean() -> None:
            try:
                worker.end() if usable else worker.stop()
            finally:
                shutil.rmtree(folder, ignore_errors=True)

        try:
            await self.blocking.run(clean)
            if usable:
                self._idle[worker] = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._end_idle, worker)
        except (WorkerError, OSError) as error:
            log.info("%s", error)
            worker.stop()
        finally:
            self._count -= 1

    def _end_idle(self, worker: Worker) -> None:
        """Let one go that has had nothing to do for a while."""
        del self._idle[worker]
        worker.stop()

    def close(self) -> None:
        """End all that wait."""
        while self._idle:
            self._woken().stop()
