"""The compiled build: the hot modules in one library of C extensions, made by mypyc, in the wheel beside their sources.

Hatch calls the hook for each wheel. Where C extensions cannot be made the wheel is pure Python, and its nodes say why.
Two of Hatch's own environment variables choose: HATCH_BUILD_NO_HOOKS=true makes the plain wheel, and with
HATCH_BUILD_HOOK_ENABLE_CUSTOM=true a build that cannot compile fails instead.
Invariant: a compiled module behaves as its source does; the tests pass in both forms.
"""

from __future__ import annotations

import contextlib
import gc
import hashlib
import io
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import packages_distributions
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SOURCE: Final = Path("src")
PACKAGE: Final = "shardforge"
WHY_PLAIN: Final = "why_plain.txt"
"""The file in the package of a wheel that could not be compiled. A node logs its text at the start."""

COMPILED: Final = {
    "": "ids",
    "adapters": "blocking clock",
    "encoding": "accounts colocated_keys integer_keys json_texts keys term_keys",
    "raft": "core election follower leader log membership progress quorum rawnode replication state tracker",
    "scheduler": "keytables sliced slices waiting yielding",
    "server": "begun formats row_cells sessions statement_log",
    "server.grpc": "row_writer",
    "server.peer": "frames incoming outgoing unanswered",
    "server.pgwire": (
        "backend connection conversation extended flow frontend line_writer output reported row_writer rows simple"
        " statement_timer"
    ),
    "shard.calls": "replies verdicts",
    "shard.client": "client door router",
    "shard.copies": "boards copy mirror pending_keys",
    "shard.host": "lease",
    "shard.leader": (
        "allocation commits endings garbage inbox leader local locking lone_changes read_priority reads receipts "
        "request_rate resolution service validation"
    ),
    "shard.locks": "locks pending queue",
    "shard.log": "consensus log",
    "shard.oracle": "authority client cluster_time corrected_clock timestamps",
    "shard.replica": "flushing log_writer machine member pacing passes proposals reader replica turns",
    "shard.sharing": "copies loans rounds snapshots",
    "shard.state": "application dirt parcels weights",
    "shard.timeline": "timeline",
    "shard.transport": "peers",
    "sql.bulk": "framing",
    "sql.catalog": "stale store tablelocks",
    "sql.execute": (
        "access accumulators context cursors entries ordering pairs read_ahead row_reader rows scan_condition"
        " write_guard"
    ),
    "sql.execute.operators": "aggregation apply basic distinct index_join joins scans sorting",
    "sql.execute.expressions": "common_forms",
    "sql.execute.spilling": "accounts merge_sort sizes spools",
    "sql.execute.constraints": "basic deferral work_queue",
    "sql.execute.dml": "encoded rowwriter triggers",
    "sql.execute.fastpath": "onerow parameters row_stores short_query",
    "sql.functions": "context",
    "sql.functions.json": "writers",
    "sql.parse": "constants",
    "sql.replication": "order pgoutput tables",
    "sql.routines": "assignment calls conversion fragments frame statements triggers",
    "sql.session": "instance process session state",
    "sql.session.commands": "blocks dispatch set_parameter",
    "sql.session.fastpath": "choice parked_call parked_query parked_rows",
    "sql.session.fastpath.routing": "changes queries requests routed_plans",
    "sql.session.plan_cache": "cache dependencies prepared route templates",
    "sql.session.preparing": "lookup named_commands",
    "sql.session.results": "outcome parked",
    "sql.session.settings": "names values",
    "sql.session.transaction": "admission commit control savepoint table_locks",
    "sql.statistics": "changes",
    "sql.types": "cells integers",
    "sql.types.json": "jsonb stored_text tree_text",
    "storage": (
        "batches change_notes gaps garbage_walk hot_rows mvcc neighbours newest_cache recent_versions tally "
        "version_scan"
    ),
    "storage.rocksdb": "engine memory mirror native_batch reader snapshot walk",
    "storage.rows": "fields key_columns packing rowcodec",
    "storage.wal": "format index log",
    "telemetry": "counters statement_tallies usage ways",
    "txn": (
        "attempt commit conditional_locks coordinator entry_locks first_free hidden lock_batches locking lone_change "
        "many_rows membership newest point_reads proposals read_views reader records row_locks rows savepoints scan "
        "snapshots spans states transaction undo_log write_gate writes"
    ),
    "txn.stale": "reader store",
}
"""What is compiled, by package: where the time of point reads and small writes goes."""

BYTE_LOOPS: Final = (
    "server.formats",
    "server.grpc.row_writer",
    "server.pgwire.frontend",
    "server.pgwire.line_writer",
    "server.pgwire.row_writer",
    "server.row_cells",
    "sql.bulk.framing",
    "sql.types.cells",
    "sql.types.json.stored_text",
    "storage.rows.fields",
)
"""Compiled modules whose C is arithmetic and loops over bytes. The compiler optimizes these fully."""

INTERPRETED: Final = {
    "sql.catalog.keyspace": "its cached properties return functions",
    "sql.session.results.cursors": "asynchronous generators",
    "sql.session.preparing.scripts": "asynchronous generators",
    "sql.session.preparing.statements": "mypyc crashes on it",
    "storage.rows.valuecodec": "functions as class attributes",
}
"""Hot modules that mypyc (2.4) does not take, and why."""


def modules() -> list[str]:
    """The full names of what is compiled."""
    return [
        ".".join(filter(None, (PACKAGE, package, name)))
        for package, names in COMPILED.items()
        for name in names.split()
    ]


def source_of(module: str) -> Path:
    """The file of a module, from the project's root."""
    return SOURCE.joinpath(*module.split(".")).with_suffix(".py")


MYPYC: Final = "mypy==2.5.0"
"""The release whose C is tested here. With another one a module may be refused, and the build would be plain."""

FLAGS: Final = ("-O1", "-g0", "-w", "-fPIC", "-fwrapv", "-DNDEBUG", "-fvisibility=hidden")
"""Names that are hidden are reached directly by the library's other files, not through its table of symbols."""

SKIPPED_PASSES: Final = (
    "branch-count-reg compare-elim cprop-registers dce dse forward-propagate if-conversion if-conversion2 "
    "inline-functions-called-once ipa-modref ipa-profile ipa-pure-const ipa-reference move-loop-invariants "
    "shrink-wrap split-wide-types ssa-backprop ssa-phiopt thread-jumps tree-bit-ccp tree-builtin-call-dce tree-ccp "
    "tree-ch tree-copy-prop tree-dominator-opts tree-dse tree-forwprop tree-fre tree-loop-optimize tree-phiprop "
    "tree-pta tree-reassoc tree-sink tree-slsr tree-sra"
)
"""Of GCC. They take two fifths of its time, and find next to nothing in mypyc's C, which is a row of calls."""

EARLY_REUSE: Final = re.compile(r"if \((\w+_free_instance) == NULL\) \{\s+\1 = self;(.*?)return;", re.DOTALL)
LATE_REUSE: Final = (
    r"static int clearing; if (\1 == NULL && !clearing) { clearing = 1;\2clearing = 0; \1 = self; return;"
)
"""See `_with_safe_reuse`. While one object is being cleared, others of its class are freed in the ordinary way."""

OLD_THROW: Final = "(_m, type, value, traceback, NULL)"
MODERN_THROW: Final = "(_m, value, NULL)"
"""The arguments of a coroutine's `throw` in mypyc's runtime, before and after `_with_modern_throw`."""

CHUNK_BYTES_MAX: Final = 1_500_000
"""Of C that the compiler takes at once. An edit repeats a whole chunk."""


class CompiledBuildHook(BuildHookInterface[Any]):
    """Adds the extension modules to a wheel."""

    def dependencies(self) -> list[str]:
        """What a build in an environment of its own needs besides Hatch; nothing where nothing can be compiled."""
        return [] if why_no_compiler() else [MYPYC, "setuptools>=84.2.1", "msgspec>=0.23.0"]

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile, and tell Hatch what to pack. An editable build runs from the source."""
        if version == "editable":
            return
        problem = why_no_compiler()
        if problem is None:
            self.app.display_info(f"Compiling {len(modules())} modules on {os.cpu_count()} cores: some minutes.")
            try:
                made = compile_modules(Path(self.root, "build", "compiled", sysconfig.get_config_var("SOABI")))
            except Exception as error:  # noqa: BLE001 - a plain build is better than none
                problem = f"{type(error).__name__}: {error}"
            else:
                build_data["force_include"].update(made)
                build_data["infer_tag"] = True
                build_data["pure_python"] = False
                self.app.display_success("This is the compiled build. `make run BUILD=plain` runs the source as it is.")
                return
        if os.environ.get("HATCH_BUILD_HOOK_ENABLE_CUSTOM", "").lower() in ("1", "true"):
            raise SystemExit(f"The compiled build cannot be made: {problem}")
        self.app.display_warning(f"The plain build, about half as fast as a compiled one: {problem}")
        note = Path(self.root, "build", WHY_PLAIN)
        note.parent.mkdir(exist_ok=True)
        note.write_text(problem, encoding="utf-8")
        build_data["force_include"][str(note)] = f"{PACKAGE}/{WHY_PLAIN}"


def why_no_compiler() -> str | None:
    """What C extensions of this Python cannot be made for; None if they can."""
    compiler = _compiler()
    if not compiler or shutil.which(compiler[0]) is None:
        return "there is no C compiler."
    tried = _probe([])
    if tried.returncode == 0:
        return None
    if "Python.h" in tried.stderr:
        return "Python's headers are missing (Debian: python3-dev)."
    return f"{compiler[0]} makes no shared library."


def _probe(flags: list[str]) -> subprocess.CompletedProcess[str]:
    """Try to make the smallest extension."""
    with tempfile.TemporaryDirectory() as folder:
        command = [*_linker(), "-fPIC", *flags, *_python_headers(), "-x", "c", "-", "-o", str(Path(folder, "probe"))]
        probe = "#include <Python.h>\nint probe(void) { return PY_MAJOR_VERSION; }\n"
        return subprocess.run(command, input=probe, capture_output=True, text=True, check=False)


def _fewer_passes() -> list[str]:
    """The flags with which GCC does less; none for a compiler that does not know them."""
    flags = [f"-fno-{name}" for name in SKIPPED_PASSES.split()]
    flags += ["-fira-algorithm=priority", "-ftrack-macro-expansion=0", "-pipe"]
    return flags if _probe(flags).returncode == 0 else []


def _compiler() -> list[str]:
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "")


def _linker() -> list[str]:
    """How this platform makes a module that finds Python's functions where it is loaded."""
    # python.org's Python for macOS names two architectures here, but the objects are compiled for this machine's alone.
    command = re.sub(r"\s-arch\s+\S+", "", sysconfig.get_config_var("LDSHARED") or "")
    return [*_compiler(), *shlex.split(command)[1:]]


def _python_headers() -> list[str]:
    return sorted({f"-I{sysconfig.get_path(kind)}" for kind in ("include", "platinclude")})


def compile_modules(folder: Path) -> dict[str, str]:
    """The files of all extension modules below `folder`, with their places in a wheel; made anew after a change."""
    library, finished = folder / "lib", folder / "fingerprint"
    fingerprint = _fingerprint()
    if not finished.is_file() or finished.read_text(encoding="ascii") != fingerprint:
        finished.unlink(missing_ok=True)
        shutil.rmtree(library, ignore_errors=True)
        folder.mkdir(parents=True, exist_ok=True)
        _make_library(folder, library)
        finished.write_text(fingerprint, encoding="ascii")
    return {str(made): str(made.relative_to(library)) for made in sorted(library.rglob("*.so"))}


def _fingerprint() -> str:
    """Of all that the extension modules follow from; a module's C depends on the types in others."""
    found = hashlib.sha256(repr((sys.version, _compiler())).encode())
    for file in (Path(__file__), Path("pyproject.toml"), *sorted(SOURCE.rglob("*.py"))):
        found.update(file.read_bytes())
    return found.hexdigest()


def settings(folder: Path) -> Path:
    """What mypy is told for mypyc, as a file. `make types` checks all: here only types count that C follows from."""
    others = sorted(set(packages_distributions()) - {PACKAGE, "librt", "msgspec", "mypy_extensions", "rocksdict"})
    file = folder / "mypy.ini"
    file.write_text(
        f"""[mypy]
plugins = {Path(__file__).resolve()}:unchecked_imports
mypy_path = {SOURCE}
follow_imports = silent
ignore_missing_imports = True
[mypy-{",".join(f"{name}.*" for name in others if name.isidentifier())}]
follow_imports = skip
""",
        encoding="utf-8",
    )
    return file


def unchecked_imports(version: str) -> type[Any]:
    """A plugin of mypy: of modules that are only imported, no function's body is checked. mypyc would have all checked,
    which takes three times as long."""
    from mypy.options import Options
    from mypy.plugin import Plugin

    class UncheckedImports(Plugin):
        def __init__(self, options: Options) -> None:
            super().__init__(options)
            for settings in options.per_module_options.values():
                if settings.get("mypyc"):
                    settings["preserve_asts"] = True
            options.per_module_options["*.*"] = {"preserve_asts": False}

    return UncheckedImports


def _make_library(folder: Path, library: Path) -> None:
    """Have mypyc write C, and compile it on all cores: one library for all, and a small door to it for each module."""
    from mypyc.build import mypycify

    paths = [str(source_of(module)) for module in modules()]
    with contextlib.redirect_stdout(io.StringIO()) as said:
        try:
            main, *doors = mypycify(
                [f"--config-file={settings(folder)}", *paths],
                multi_file=True,
                group_name=PACKAGE,
                target_dir=str(folder / "c"),
            )
        except SystemExit as error:
            errors = [line for line in said.getvalue().splitlines() if ": error: " in line]
            raise RuntimeError("\n".join(errors) if errors else said.getvalue()) from error
    gc.freeze()  # collecting what mypy has left would take seconds at the end of the process
    objects = Objects(folder / "objects", [*FLAGS, *(f"-I{path}" for path in main.include_dirs), *_python_headers()])
    headers = "".join(file.read_text(encoding="utf-8") for file in sorted((folder / "c").glob("*.h")))
    written = [source for source in main.sources if Path(source).name.startswith("__native")]
    generated = _with_safe_reuse(written, folder)
    runtime = _with_modern_throw([source for source in main.sources if source not in written], folder)
    loops = [source for source in generated if Path(source).stem.replace("___", ".").endswith(BYTE_LOOPS)]
    others = [source for source in generated if source not in loops]
    passes = _fewer_passes()
    of_doors = [*_linker(), *objects.precompiled("Python.h", [], "")]
    of_modules = [*_compiler(), "-c", *passes, *objects.precompiled(f"__native_internal_{PACKAGE}.h", passes, headers)]
    library.mkdir()
    with ThreadPoolExecutor(os.cpu_count()) as workers:
        parts = [workers.submit(objects.make, [*_compiler(), "-c"], runtime, headers)]
        parts += [workers.submit(objects.make, of_modules, chunk, headers) for chunk in _chunks(others)]
        parts.append(workers.submit(objects.make, [*_compiler(), "-c"], loops, headers, ("-O2",)))
        made = {door.name: workers.submit(objects.make, of_doors, door.sources, "") for door in doors}
        command = [*_linker(), *(str(part.result()) for part in parts), "-o", str(_place(library, main.name))]
        subprocess.run(command, check=True)
        for name, door in made.items():
            shutil.copy(door.result(), _place(library, name))
    objects.forget_others()


def _with_modern_throw(sources: list[str], folder: Path) -> list[str]:
    """The files of mypyc's runtime, changed so that an exception is thrown into a coroutine as one argument.

    Three arguments cause a warning. Where warnings are errors, it would replace each cancellation.
    """
    texts = {source: Path(source).read_text(encoding="utf-8") for source in sources}
    mended = {source: text.replace(OLD_THROW, MODERN_THROW) for source, text in texts.items() if OLD_THROW in text}
    if not mended:
        raise RuntimeError("mypyc's runtime throws into coroutines in a way that this build does not know")
    return [_mended_copy(source, mended[source], folder) if source in mended else source for source in sources]


def _with_safe_reuse(sources: list[str], folder: Path) -> list[str]:
    """Copies of the generated files, in which a freed object is offered for reuse only after its fields are cleared.

    mypyc keeps one freed object of each coroutine and closure, and offers it first. Clearing a field may run a
    finalizer, or let another thread run. If that code takes the object, it loses its new fields, and the process may
    crash.
    """
    copies, places = [], 0
    for source in sources:
        text = Path(source).read_text(encoding="utf-8")
        mended, count = EARLY_REUSE.subn(LATE_REUSE, text)
        if count != text.count("_free_instance = self;"):
            raise RuntimeError(f"{source} reuses freed objects in a way that this build does not know")
        copies.append(_mended_copy(source, mended, folder))
        places += count
    if not places:
        raise RuntimeError("mypyc's C does not reuse freed objects in the way that this build mends")
    return copies


def _mended_copy(source: str, text: str, folder: Path) -> str:
    copy = folder / "mended" / Path(source).name
    copy.parent.mkdir(exist_ok=True)
    copy.write_text(text, encoding="utf-8")
    return str(copy)


def _place(library: Path, module: str) -> Path:
    place = library.joinpath(*module.split(".")).with_suffix(sysconfig.get_config_var("EXT_SUFFIX"))
    place.parent.mkdir(parents=True, exist_ok=True)
    return place


def _chunks(files: list[str]) -> list[list[str]]:
    """C files that are compiled together: neighbours in name, up to CHUNK_BYTES_MAX, the largest chunk first."""
    chunks: list[tuple[int, list[str]]] = []
    for file in files:
        size = Path(file).stat().st_size
        if not chunks or chunks[-1][0] + size > CHUNK_BYTES_MAX:
            chunks.append((0, []))
        chunks[-1] = (chunks[-1][0] + size, [*chunks[-1][1], file])
    return [files for _, files in sorted(chunks, reverse=True)]


class Objects:
    """What the compiler made, by a digest of all that it read, so that a build repeats only what has changed."""

    def __init__(self, folder: Path, flags: list[str]) -> None:
        self._folder = folder
        self._flags = flags
        self._used: set[Path] = set()
        folder.mkdir(exist_ok=True)

    def precompiled(self, header: str, flags: list[str], headers: str) -> list[str]:
        """The flags with which the compiler reads a header in a tenth of the time. `headers`: the text behind it."""
        name = hashlib.sha256(repr((header, _compiler(), flags, self._flags, headers)).encode()).hexdigest()
        source, made = self._folder / f"{name}.h", self._folder / f"{name}.h.gch"
        self._used |= {source, made}
        if not made.exists():
            source.write_text(f"#include <{header}>\n", encoding="ascii")
            self._run([*_compiler(), *flags, *self._flags, "-x", "c-header", str(source)], "", made)
        return ["-include", str(source)]

    def make(self, command: list[str], sources: list[str], headers: str, more: tuple[str, ...] = ()) -> Path:
        """What `command` makes of `sources`, as if they were one file. The flags in `more` override the usual ones."""
        read = hashlib.sha256(repr((command, self._flags, more, headers)).encode())
        for source in sources:
            read.update(Path(source).read_bytes())
        made = self._folder / read.hexdigest()
        self._used.add(made)
        if not made.exists():
            text = "".join(f'#include "{Path(source).resolve()}"\n' for source in sources)
            self._run([*command, *self._flags, *more, "-x", "c", "-"], text, made)
        return made

    @staticmethod
    def _run(command: list[str], text: str, made: Path) -> None:
        unfinished = made.with_suffix(".new")
        subprocess.run([*command, "-o", str(unfinished)], input=text, text=True, check=True)
        unfinished.rename(made)

    def forget_others(self) -> None:
        """Remove what this build did not use."""
        for made in set(self._folder.iterdir()) - self._used:
            made.unlink()
