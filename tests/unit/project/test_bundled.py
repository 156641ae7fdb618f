"""The bundled libraries and the notices: what a wheel holds, and what a node uses beside other releases."""

import json
import os
import re
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from fnmatch import fnmatch
from pathlib import Path

import pytest

import build_backend
from shardforge import bundled
from tests.refusals import fails_with

ROOT = Path(build_backend.__file__).parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
ASK = """
import json
from shardforge.bundled import package_folder
from shardforge.sql.functions.textsearch.stemmers import stemmer
from shardforge.sql.types.datetime.timezone import find_zone
print(json.dumps([stemmer("english")("university"), find_zone("europe/berlin").name, str(package_folder("tzdata"))]))
"""


def other_releases(folder):
    """An application's own stemmers and time zones, which give other answers."""
    for name in ("snowballstemmer", "tzdata"):
        (folder / f"{name}-9.0.dist-info").mkdir(parents=True)
        (folder / name).mkdir()
        (folder / name / "__init__.py").write_text("stemmer = lambda language: __import__('Stemmer').Stemmer(language)")
    (folder / "tzdata" / "zones").write_text("Etc/UTC")
    (folder / "Stemmer.py").write_text("class Stemmer(str):\n    def stemWord(self, word): return 'universiti'")
    return folder


def answers(*path):
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, path))}
    return json.loads(subprocess.check_output([sys.executable, "-c", ASK], env=environment))


def built(kind, source, folder):
    program = f"import build_backend; print(build_backend.build_{kind}({str(folder)!r}))"
    environment = {**os.environ, "HATCH_BUILD_NO_HOOKS": "true"}
    return (
        folder
        / subprocess.check_output([sys.executable, "-c", program], cwd=source, env=environment, text=True).strip()
    )


def test_the_build_the_locks_and_the_notice_name_the_releases_that_nodes_use(monkeypatch):
    monkeypatch.chdir(ROOT)
    assert build_backend.pinned_releases() == bundled.RELEASES
    for name, version in bundled.RELEASES.items():
        assert f"{name}=={version}" in PROJECT["project"]["optional-dependencies"]["build"]
        assert f"\n{name}=={version} " in (ROOT / "requirements-run.lock").read_text("utf-8")
        assert f"{name} {version}" in (ROOT / "NOTICE").read_text("utf-8")


def test_applications_may_have_any_stemmer_and_time_zones():
    limited = [one for one in PROJECT["project"]["dependencies"] if re.match(r"\w*(stemmer|tzdata)(==|~=|.*<)", one)]
    assert limited == []


def test_other_releases_earlier_on_the_path_are_not_used(tmp_path):
    assert answers(other_releases(tmp_path))[:2] == ["univers", "Europe/Berlin"]


def test_a_missing_release_is_an_error(monkeypatch):
    monkeypatch.setitem(bundled.RELEASES, "tzdata", "1970.1")
    with fails_with("58P01"):
        bundled.package_folder.__wrapped__("tzdata")


def test_a_build_refuses_another_release(tmp_path, monkeypatch):
    monkeypatch.setattr(build_backend, "pinned_releases", lambda: {"tzdata": "1970.1"})
    with pytest.raises(SystemExit, match=r"needs tzdata==1970\.1"):
        build_backend.bundle(tmp_path / "bundle")


@pytest.mark.slow
def test_a_wheel_from_the_sdist_uses_its_own_copies(tmp_path):
    with tarfile.open(built("sdist", ROOT, tmp_path)) as sdist:
        [top] = {name.split("/")[0] for name in sdist.getnames()}
        sdist.extraction_filter = lambda member, _: member
        sdist.extractall(tmp_path)
    installed = tmp_path / "installed"
    with zipfile.ZipFile(built("wheel", tmp_path / top, tmp_path)) as wheel:
        wheel.extractall(installed)
    assert {one.name for one in installed.iterdir()} == {"shardforge", bundled.FOLDER, f"{top}.dist-info"}
    assert (installed / f"{top}.dist-info" / "licenses" / "NOTICE").is_file()
    own = str(installed / bundled.FOLDER / "tzdata")
    assert answers(other_releases(tmp_path / "application"), installed) == ["univers", "Europe/Berlin", own]


def test_the_notice_names_every_table_and_only_files_that_exist():
    source = ROOT / "src" / "shardforge"
    files = [str(file.relative_to(source)) for file in source.rglob("*.*")]
    patterns = re.findall(r"^  (\w+/\S+)$", (ROOT / "NOTICE").read_text("utf-8"), re.MULTILINE)
    data = [file for file in files if re.search(r"\.(tsv|gz|locales|min\.\w+)$", file)]
    assert [file for file in data if not any(fnmatch(file, pattern) for pattern in patterns)] == []
    assert [pattern for pattern in patterns if not any(fnmatch(file, pattern) for file in files)] == []
