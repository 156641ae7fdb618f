"""The rules of the house that a tool can check: sizes, doors, purity, words."""

from __future__ import annotations

import ast
import pkgutil
import re
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from tests.paths import ROOT

pytestmark = pytest.mark.costly  # whichever test comes first parses all of the source

SOURCE = ROOT / "src" / "shardforge"
FILES = sorted(f for f in SOURCE.rglob("*.py") if "_pb2" not in f.name)  # those are generated
LINES_MAX = 600
FILES_IN_FOLDER_MAX = 44

DOORS = {
    "greenlet": {"scheduler/slices.py", "scheduler/stacks.py"},
    "rocksdict": {
        "storage/rocksdb/checkpoints.py",
        "storage/rocksdb/checks.py",
        "storage/rocksdb/erasure.py",
        "storage/rocksdb/errors.py",
        "storage/rocksdb/memory.py",
        "storage/rocksdb/mirror.py",
        "storage/rocksdb/native_batch.py",
        "storage/rocksdb/options.py",
        "storage/rocksdb/reader.py",
        "storage/rocksdb/waits.py",
        "storage/rocksdb/engine.py",
        "storage/sst/writer.py",
    },
    "librt": {
        "encoding/integer_keys.py",
        "server/formats.py",
        "server/grpc/row_writer.py",
        "server/pgwire/frontend.py",
        "server/pgwire/line_writer.py",
        "server/pgwire/row_writer.py",
        "server/row_cells.py",
        "sql/bulk/framing.py",
        "sql/types/cells.py",
        "sql/types/json/stored_text.py",
        "storage/rows/fields.py",
    },
    "prometheus_client": {"adapters/metrics.py"},
    "opentelemetry": {"adapters/tracing.py"},
    "aiohttp": {"server/web/connection.py", "server/web/site.py"},
    "structlog": {"adapters/logs.py"},
    "openpyxl": {"importer/workbooks.py"},
    "obstore": {"backup/destination.py", "backup/store_errors.py"},
    "cryptography": {
        "backup/blocks.py",
        "cli/signing.py",
        "sql/functions/contrib/pgcrypto.py",
        "sql/functions/contrib/pgp_keys.py",
        "sql/functions/contrib/pgp_messages.py",
        "sql/functions/contrib/pgp_packets.py",
    },
    "bcrypt": {"sql/functions/contrib/pgcrypto.py"},
    "duckdb": {
        "sql/columnar/copy.py",
        "sql/columnar/database.py",
        "sql/columnar/overlays.py",
        "sql/columnar/queries.py",
        "sql/columnar/table_copy.py",
    },
    "numpy": {
        "sql/columnar/batches.py",
        "sql/bulk/checking.py",
        "sql/bulk/columns.py",
        "sql/bulk/distinct.py",
        "sql/bulk/encoding.py",
        "sql/bulk/entries.py",
        "sql/bulk/evaluation.py",
        "sql/bulk/numbers.py",
        "sql/bulk/paging.py",
        "sql/bulk/runs.py",
        "sql/bulk/seen.py",
        "sql/bulk/terms.py",
        "sql/bulk/texts.py",
        "sql/bulk/tuples.py",
        "sql/types/contrib/vector.py",
        "sql/types/collation/columns.py",
        "sql/types/contrib/vector_math.py",
        "sql/types/contrib/vector_metrics.py",
        "sql/vectors/entries.py",
        "sql/vectors/graph.py",
        "storage/digest.py",
        "storage/rows/key_order.py",
        "storage/sst/long_scans.py",
        "storage/sst/pairs.py",
        "storage/rows/rowblocks.py",
        "storage/rows/rowcolumns.py",
        "storage/rows/versions.py",
    },
    "pyarrow": {
        "client/frames.py",
        "importer/arrow_files.py",
        "sql/bulk/columns.py",
        "sql/bulk/conversions.py",
        "sql/bulk/distinct.py",
        "sql/bulk/documents.py",
        "sql/bulk/encoding.py",
        "sql/bulk/entries.py",
        "sql/bulk/jobs.py",
        "sql/bulk/kept.py",
        "sql/bulk/paging.py",
        "sql/bulk/received.py",
        "sql/bulk/runs.py",
        "sql/bulk/seen.py",
        "sql/bulk/stored.py",
        "sql/bulk/terms.py",
        "sql/bulk/texts.py",
        "sql/bulk/tuples.py",
        "sql/columnar/answers.py",
        "sql/columnar/arrow.py",
        "sql/columnar/arrow_texts.py",
        "sql/columnar/batches.py",
        "sql/columnar/copy.py",
        "sql/columnar/database.py",
        "sql/columnar/files.py",
        "sql/columnar/filling.py",
        "sql/columnar/overlays.py",
        "sql/columnar/queries.py",
        "sql/columnar/sharing.py",
        "sql/columnar/table_copy.py",
        "sql/copy/columns.py",
        "sql/types/collation/columns.py",
        "storage/rows/key_order.py",
        "storage/sst/long_scans.py",
        "storage/sst/pairs.py",
        "storage/rows/rowblocks.py",
        "storage/rows/rowcolumns.py",
        "storage/sst/reader.py",
        "storage/rows/versions.py",
    },
    "faiss": {"sql/vectors/graph.py"},
    "uvloop": {"adapters/datasync.py", "cli/serve.py", "embedded.py", "testing/cluster.py"},
    "grpc": {
        "server/grpc/service.py",
        "client/calls.py",
    },
}
WAITING = {"asyncio", "time", "threading", "socket", "os", "logging"}


def name_of(file: Path) -> str:
    return file.relative_to(SOURCE).as_posix()


@cache
def tree(file: Path) -> ast.Module:
    return ast.parse(file.read_text(encoding="utf-8"))


@cache
def imports(file: Path) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(tree(file)):
        if isinstance(node, ast.Import):
            found |= {alias.name.split(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module and node.level == 0:
            found.add(node.module.split(".")[0])
    return found


def test_files_are_of_a_readable_size() -> None:
    sizes = {name_of(file): file.read_text(encoding="utf-8").count("\n") for file in FILES}
    large = {name: lines for name, lines in sizes.items() if lines > LINES_MAX}
    assert not large, "they hide two ideas"


def test_folders_are_of_a_readable_size() -> None:
    files = [file for top in (SOURCE, ROOT / "tests") for file in top.rglob("*") if file.is_file()]
    sizes = Counter(file.parent for file in files if file.suffix not in (".pyc", ".so"))
    large = {str(folder): count for folder, count in sizes.items() if count > FILES_IN_FOLDER_MAX}
    assert not large, "they need sub-folders by subject"


@pytest.mark.parametrize(
    "path",
    [
        "shardforge:connect",
        "shardforge.client",
        "shardforge.config:Config",
        "shardforge.embedded",
        "shardforge.errors:DatabaseError",
        "shardforge.node:Node",
        "shardforge.pool:use_tenant",
        "shardforge.pool.psycopg:TenantPool",
        "shardforge.pool.sqlalchemy:TenantQueuePool",
        "shardforge.testing:Cluster",
        "shardforge.testing:cluster",
        "shardforge.testing.plugin",
        "shardforge.v1.database_pb2",
        "shardforge.v1.database_pb2_grpc",
    ],
)
def test_public_import_paths_stay(path: str) -> None:
    """Programs outside the project import these."""
    assert pkgutil.resolve_name(path)


def test_every_module_says_what_it_is() -> None:
    silent = [name_of(file) for file in FILES if tree(file).body and not ast.get_docstring(tree(file))]
    assert not silent, "modules without a docstring"


def test_the_lists_of_this_file_name_what_exists() -> None:
    doors = [(library, SOURCE / door) for library, doors in DOORS.items() for door in sorted(doors)]
    assert [(library, door) for library, door in doors if not door.exists() or library not in imports(door)] == []


def test_each_library_has_one_door() -> None:
    for file in FILES:
        for library, doors in DOORS.items():
            if library in imports(file):
                assert name_of(file) in doors, f"{name_of(file)} imports {library}"


def says_pure(file: Path) -> bool:
    return re.search(r"\bPURE\b", ast.get_docstring(tree(file)) or "") is not None


def test_pure_code_does_not_wait() -> None:
    """A module is pure if its docstring says PURE, or that of a package above it."""
    marked = {file.parent if file.name == "__init__.py" else file for file in FILES if says_pure(file)}
    pure = [file for file in FILES if marked & {file, *file.parents}]
    assert {SOURCE / "raft" / "rawnode.py", SOURCE / "versions.py"} <= set(pure), "both kinds of marker are read"
    assert [name_of(file) for file in pure if imports(file) & WAITING] == []


def test_a_module_that_says_pure_has_no_coroutine() -> None:
    for file in filter(says_pure, FILES):
        assert not any(isinstance(node, ast.AsyncFunctionDef) for node in ast.walk(tree(file))), name_of(file)


def test_only_tasks_wait_with_a_timeout_of_asyncio() -> None:
    """`wait_for` fails outside a task, and statements run in flows."""
    users = {name_of(file) for file in FILES if "asyncio.wait_for(" in file.read_text(encoding="utf-8")}
    assert users <= {"cli/backup.py", "txn/stale/store.py"}


def test_no_unfinished_business() -> None:
    forbidden = re.compile(
        r"NotImplementedError|\bTODO\b|\bFIXME\b|except( Exception)?: *pass|# *type: *ignore$",
        re.MULTILINE,
    )
    for file in FILES:
        assert not forbidden.search(file.read_text(encoding="utf-8")), name_of(file)


def test_no_paths_of_one_machine() -> None:
    machine = re.compile(r"(?<![\w./])/(?:work|root|home/\w+)/")
    for file in [
        *FILES,
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("tests/**/*.py"),
        *ROOT.glob("*.md"),
    ]:
        assert not machine.search(file.read_text(encoding="utf-8")), file


def test_the_locks_name_no_host_and_pin_the_same_versions() -> None:
    whole, run = ((ROOT / name).read_text(encoding="utf-8") for name in ("requirements.lock", "requirements-run.lock"))
    assert "://" not in whole + run
    assert "--hash=sha256:" in run
    assert {line for line in run.splitlines() if "#" not in line} < set(whole.splitlines())


def test_transactions_and_sql_do_not_reach_past_the_door_of_a_leader() -> None:
    """The import contract cannot see attributes."""
    above = [file for file in FILES if file.relative_to(SOURCE).parts[0] in ("txn", "sql")]
    texts = {file: re.sub(r"shardforge[.\w]+|`.*?`", "", file.read_text(encoding="utf-8")) for file in above}
    assert [file.name for file, text in texts.items() if re.search(r"\.leader\b", text)] == []


def test_files_are_created_by_private_files() -> None:
    """The exceptions write below a private folder of the node, under names that no user chooses, or into /proc."""
    exempt = ("storage/", "sim/", "sql/bulk/", "sql/vectors/", "sql/columnar/", "node/recovery.py", "cli/machine.py")
    creating = re.compile(
        r"\.(write_text|write_bytes|mkdir|makedirs)\(|shutil\.(copy|move)|os\.open\(.*(O_CREAT|0o\d)"
        r"""|\bopen\((?!.*opener=open_private)(.*, )?(mode=)?"[wax][bt+]*"[,)]"""
    )
    found = [name_of(file) for file in FILES if creating.search(file.read_text("utf-8"))]
    assert [name for name in found if not name.startswith(exempt)] == []


def test_only_a_few_modules_start_bare_tasks() -> None:
    """These await their tasks, and handle any exception. The linter does not see the method of a loop."""
    allowed = """adapters/upstreams cli/backup cli/serve scheduler/waiting server/grpc/execution server/peer/incoming
        server/web/views sql/columnar/database sql/columnar/filling sql/ddl/backfill/by_workers
        sql/session/background/rebuilds sql/vectors/index"""
    found = [name_of(file) for file in FILES if re.search(r"create_task|ensure_future", file.read_text("utf-8"))]
    assert [name.removesuffix(".py") for name in found if not name.startswith("sim/")] == allowed.split()
