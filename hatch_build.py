"""Hatch's build hook: compiles the hot modules with mypyc into one library, and adds it to the wheel.

If C extensions cannot be built, the wheel is pure Python, and its nodes log the reason. Two of Hatch's environment
variables override that: HATCH_BUILD_NO_HOOKS=true builds the plain wheel, and HATCH_BUILD_HOOK_ENABLE_CUSTOM=true turns
a compilation failure into a build failure.
Invariant: a compiled module behaves like its source. The tests pass on both builds.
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
    "encoding": "accounts colocated_indexes colocated_keys integer_keys json_texts keys term_keys",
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
    "shard.client": "client local_access router",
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
    "shard.state": "application collecting dirty_prefixes parcels weights",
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
        "batches change_notes gaps garbage_walk hot_rows index_changes mvcc neighbours newest_cache recent_versions "
        "tally vacancies vacancy_search version_scan"
    ),
    "storage.rocksdb": "engine memory mirror native_batch reader snapshot walk",
    "storage.rows": "fields key_columns packing rowcodec",
    "storage.wal": "format index log",
    "telemetry": "counters execution_paths statement_tallies usage",
    "txn": (
        "attempt commit conditional_locks coordinator entry_locks first_free hidden lock_batches locking lone_change "
        "many_rows membership newest point_reads proposals read_views reader records row_locks rows savepoints scan "
        "snapshots spans states transaction undo_log write_gate writes"
    ),
    "txn.replicated": "cache pages",
    "txn.stale": "reader store",
}
"""The compiled modules, by package. Point reads and small writes spend their time in them."""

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
"""Hot modules that mypyc cannot compile, with the reason."""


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
"""The tested release. Another one could reject a module, which would result in a plain build."""

FLAGS: Final = ("-O1", "-g0", "-w", "-fPIC", "-fwrapv", "-DNDEBUG", "-fvisibility=hidden")
"""Hidden visibility lets the library's files call each other directly, without the symbol table."""

SKIPPED_PASSES: Final = (
    "branch-count-reg compare-elim cprop-registers dce dse forward-propagate if-conversion if-conversion2 "
    "inline-functions-called-once ipa-modref ipa-profile ipa-pure-const ipa-reference move-loop-invariants "
    "shrink-wrap split-wide-types ssa-backprop ssa-phiopt thread-jumps tree-bit-ccp tree-builtin-call-dce tree-ccp "
    "tree-ch tree-copy-prop tree-dominator-opts tree-dse tree-forwprop tree-fre tree-loop-optimize tree-phiprop "
    "tree-pta tree-reassoc tree-sink tree-slsr tree-sra"
)
"""GCC passes that take two fifths of its time and gain almost nothing, as mypyc's C consists mostly of calls."""

EARLY_REUSE: Final = re.compile(r"if \((\w+_free_instance) == NULL\) \{\s+\1 = self;(.*?)return;", re.DOTALL)
LATE_REUSE: Final = (
    r"static int clearing; if (\1 == NULL && !clearing) { clearing = 1;\2clearing = 0; \1 = self; return;"
)
"""See `_with_safe_reuse`. While one object is being cleared, others of its class bypass the cache."""

OLD_THROW: Final = "(_m, type, value, traceback, NULL)"
MODERN_THROW: Final = "(_m, value, NULL)"
"""The arguments of a coroutine's `throw` in mypyc's runtime, before and after `_with_modern_throw`."""

CHUNK_BYTES_MAX: Final = 1_500_000
"""The size of one compilation unit. An edit recompiles its whole chunk."""


class CompiledBuildHook(BuildHookInterface[Any]):
    """Adds the extension modules to a wheel."""

    def dependencies(self) -> list[str]:
        """The extra requirements of an isolated build. There are none without a compiler."""
        return [] if why_no_compiler() else [MYPYC, "setuptools>=84.2.1", "msgspec>=0.23.0"]

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile the modules and add them to the wheel. An editable build runs from the source."""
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
    """The reason why C extensions cannot be built for this Python, or None if they can."""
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
    """The flags that disable GCC's passes. Empty if the compiler rejects them."""
    flags = [f"-fno-{name}" for name in SKIPPED_PASSES.split()]
    flags += ["-fira-algorithm=priority", "-ftrack-macro-expansion=0", "-pipe"]
    return flags if _probe(flags).returncode == 0 else []


def _compiler() -> list[str]:
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "")


def _linker() -> list[str]:
    """The platform's command for linking an extension module."""
    # python.org's Python for macOS names two architectures here, but the objects are compiled for this machine's alone.
    command = re.sub(r"\s-arch\s+\S+", "", sysconfig.get_config_var("LDSHARED") or "")
    return [*_compiler(), *shlex.split(command)[1:]]


def _python_headers() -> list[str]:
    return sorted({f"-I{sysconfig.get_path(kind)}" for kind in ("include", "platinclude")})


def compile_modules(folder: Path) -> dict[str, str]:
    """Build the extension modules below `folder` unless they are current, and map each file to its path in
    the wheel.
    """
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
    """A digest of all inputs. It covers every module, because generated C depends on the types in other modules."""
    found = hashlib.sha256(repr((sys.version, _compiler())).encode())
    for file in (Path(__file__), Path("pyproject.toml"), *sorted(SOURCE.rglob("*.py"))):
        found.update(file.read_bytes())
    return found.hexdigest()


def settings(folder: Path) -> Path:
    """Write mypy's configuration for mypyc. It checks only the types that affect the C; `make types` checks all."""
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
    """A mypy plugin that skips the function bodies of modules that are not compiled.

    By default mypyc checks them, which takes three times as long.
    """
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
    """Generate C and compile it on all cores, into one shared library and a small shim for each module."""
    from mypyc.build import mypycify

    paths = [str(source_of(module)) for module in modules()]
    with contextlib.redirect_stdout(io.StringIO()) as output:
        try:
            main, *shims = mypycify(
                [f"--config-file={settings(folder)}", *paths],
                multi_file=True,
                group_name=PACKAGE,
                target_dir=str(folder / "c"),
            )
        except SystemExit as error:
            errors = [line for line in output.getvalue().splitlines() if ": error: " in line]
            raise RuntimeError("\n".join(errors) if errors else output.getvalue()) from error
    gc.freeze()  # collecting what mypy has left would take seconds at the end of the process
    objects = Objects(folder / "objects", [*FLAGS, *(f"-I{path}" for path in main.include_dirs), *_python_headers()])
    headers = "".join(file.read_text(encoding="utf-8") for file in sorted((folder / "c").glob("*.h")))
    written = [source for source in main.sources if Path(source).name.startswith("__native")]
    generated = _with_safe_reuse(written, folder)
    runtime = _with_modern_throw([source for source in main.sources if source not in written], folder)
    loops = [source for source in generated if Path(source).stem.replace("___", ".").endswith(BYTE_LOOPS)]
    others = [source for source in generated if source not in loops]
    passes = _fewer_passes()
    of_shims = [*_linker(), *objects.precompiled("Python.h", [], "")]
    of_modules = [*_compiler(), "-c", *passes, *objects.precompiled(f"__native_internal_{PACKAGE}.h", passes, headers)]
    library.mkdir()
    with ThreadPoolExecutor(os.cpu_count()) as workers:
        parts = [workers.submit(objects.make, [*_compiler(), "-c"], runtime, headers)]
        parts += [workers.submit(objects.make, of_modules, chunk, headers) for chunk in _chunks(others)]
        parts.append(workers.submit(objects.make, [*_compiler(), "-c"], loops, headers, ("-O2",)))
        made = {shim.name: workers.submit(objects.make, of_shims, shim.sources, "") for shim in shims}
        command = [*_linker(), *(str(part.result()) for part in parts), "-o", str(_path_of(library, main.name))]
        subprocess.run(command, check=True)
        for name, shim in made.items():
            shutil.copy(shim.result(), _path_of(library, name))
    objects.forget_others()


def _with_modern_throw(sources: list[str], folder: Path) -> list[str]:
    """Patch mypyc's runtime so that it passes one argument to a coroutine's `throw`.

    mypyc passes three, which raises a DeprecationWarning (https://github.com/mypyc/mypyc/issues/1214). If warnings are
    errors, that warning repatches every cancellation. To reproduce it, compile this function, and cancel a task that
    runs it under `python -W error`:

        async def wait() -> None:
            await asyncio.sleep(60)

    `test_an_exception_is_thrown_on_as_one_argument` checks the patch. Delete it once mypyc has the fix.
    """
    texts = {source: Path(source).read_text(encoding="utf-8") for source in sources}
    patched = {source: text.replace(OLD_THROW, MODERN_THROW) for source, text in texts.items() if OLD_THROW in text}
    if not patched:
        raise RuntimeError("mypyc's runtime throws into coroutines in a way that this build does not know")
    return [_patched_copy(source, patched[source], folder) if source in patched else source for source in sources]


def _with_safe_reuse(sources: list[str], folder: Path) -> list[str]:
    """Patch the generated C so that a freed object becomes reusable only after its fields are cleared.

    mypyc caches one freed object for each coroutine and closure, and publishes it before it clears the fields. Clearing
    a field can run a finalizer or release the GIL. If that code reuses the object, its new fields are cleared too, and
    the process can crash. To reproduce it, compile `echo`, and run the rest in the interpreter:

        async def echo(value: object) -> object:
            return value

        class Finalized:
            def __del__(self):
                made.append(echo(7))

        made = []
        echo(Finalized())
        made[0].send(None)  # should raise StopIteration(7)

    `test_a_coroutine_that_is_made_while_another_is_freed_keeps_its_arguments` checks the patch.
    """
    copies, patches = [], 0
    for source in sources:
        text = Path(source).read_text(encoding="utf-8")
        patched, count = EARLY_REUSE.subn(LATE_REUSE, text)
        if count != text.count("_free_instance = self;"):
            raise RuntimeError(f"{source} reuses freed objects in a way that this build does not know")
        copies.append(_patched_copy(source, patched, folder))
        patches += count
    if not patches:
        raise RuntimeError("mypyc's C does not reuse freed objects in the way that this build patches")
    return copies


def _patched_copy(source: str, text: str, folder: Path) -> str:
    copy = folder / "patched" / Path(source).name
    copy.parent.mkdir(exist_ok=True)
    copy.write_text(text, encoding="utf-8")
    return str(copy)


def _path_of(library: Path, module: str) -> Path:
    path = library.joinpath(*module.split(".")).with_suffix(sysconfig.get_config_var("EXT_SUFFIX"))
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _chunks(files: list[str]) -> list[list[str]]:
    """Group neighbouring C files into chunks of up to CHUNK_BYTES_MAX, the largest chunk first."""
    chunks: list[tuple[int, list[str]]] = []
    for file in files:
        size = Path(file).stat().st_size
        if not chunks or chunks[-1][0] + size > CHUNK_BYTES_MAX:
            chunks.append((0, []))
        chunks[-1] = (chunks[-1][0] + size, [*chunks[-1][1], file])
    return [files for _, files in sorted(chunks, reverse=True)]


class Objects:
    """A cache of compiler outputs, keyed by a digest of their inputs."""

    def __init__(self, folder: Path, flags: list[str]) -> None:
        self._folder = folder
        self._flags = flags
        self._used: set[Path] = set()
        folder.mkdir(exist_ok=True)

    def precompiled(self, header: str, flags: list[str], headers: str) -> list[str]:
        """Precompile a header, and return the flags that include it. `headers` is the text that it depends on."""
        name = hashlib.sha256(repr((header, _compiler(), flags, self._flags, headers)).encode()).hexdigest()
        source, made = self._folder / f"{name}.h", self._folder / f"{name}.h.gch"
        self._used |= {source, made}
        if not made.exists():
            source.write_text(f"#include <{header}>\n", encoding="ascii")
            self._run([*_compiler(), *flags, *self._flags, "-x", "c-header", str(source)], "", made)
        return ["-include", str(source)]

    def make(self, command: list[str], sources: list[str], headers: str, more: tuple[str, ...] = ()) -> Path:
        """Compile `sources` as one unit, and return the output file. The flags in `more` override the usual ones."""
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
