"""What the documents say exists: configuration keys, modules, commands, metrics, links, the version."""

from __future__ import annotations

import re
import tomllib
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
import typer

from docs.site import reference
from shardforge import __version__
from shardforge.backup.schedule import rules
from shardforge.cli.main import app
from shardforge.cluster import links, probation, sickness, size_limit
from shardforge.config import Config, entries, load
from shardforge.config.keys import SYSTEM
from shardforge.config.sections import value_of
from shardforge.node import lifecycle
from shardforge.shard.client import client
from shardforge.shard.leader import garbage, reclaim
from shardforge.shard.leader.resolution import KEYS_A_STEP
from shardforge.shard.oracle import authority, clocks
from shardforge.sql import pgdata
from shardforge.txn import commit, commit_keys
from shardforge.txn.reclaim import KEYS_A_PAGE
from tests.paths import ROOT

SOURCE = ROOT / "src" / "shardforge"
USER_PAGES = sorted([*ROOT.glob("docs/guides/*.md"), *ROOT.glob("docs/reference/*.md")])
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("bench/*.md")])
CODE = re.compile(r"`([^`\n]+)`")


def read(*parts: str) -> str:
    return ROOT.joinpath(*parts).read_text(encoding="utf-8")


def name_of(document: Path) -> str:
    return document.relative_to(ROOT).as_posix()


def documented_keys() -> dict[tuple[str, str], tuple[Any, str]]:
    """(section, key) to (default, meaning) as docs/reference/configuration.md has them."""
    found: dict[tuple[str, str], tuple[Any, str]] = {}
    section = ""
    for line in read("docs", "reference/configuration.md").splitlines():
        if heading := re.fullmatch(r"## \[(\w+)\]", line):
            section = heading[1]
        elif row := re.fullmatch(r"\| `(\w+)` \| `(.*)` \| (.*) \|", line):
            assert (section, row[1]) not in found, f"{section}.{row[1]} stands there twice"
            found[section, row[1]] = tomllib.loads(f"value = {row[2]}")["value"], row[3]
    return found


def test_every_key_is_in_the_reference_and_no_other() -> None:
    keys = {(section, name) for section, name, _, _ in entries(Config())}
    assert set(documented_keys()) == keys


def test_the_reference_says_what_the_keys_say() -> None:
    documented = documented_keys()
    for section, name, _, doc in entries(Config()):
        assert documented[section, name][1] == doc, f"{section}.{name}"


def test_the_reference_gives_the_defaults(tmp_path: Path) -> None:
    lines = []
    for section in fields(Config):
        lines.append(f"[{section.name}]")
        for (part, name), (default, _) in documented_keys().items():
            if part == section.name:
                quoted = f'"{default}"' if isinstance(default, str) else str(default).lower()
                lines.append(f"{name} = {quoted}")
    file = tmp_path / "documented.toml"
    file.write_text("\n".join(lines), encoding="utf-8")
    assert load(file) == Config()


def test_the_reference_lists_the_keys_of_alter_system() -> None:
    rows = [
        line for line in read("docs", "reference/configuration.md").splitlines() if "or the file and SIGHUP" in line
    ]
    listed = {name.rpartition(".")[2] for row in rows for name in CODE.findall(row.split("|")[1])}
    keys = [key for section in fields(Config) for key in fields(getattr(Config(), section.name))]
    assert listed == {key.name for key in keys if key.metadata["changes"] == SYSTEM}


def test_the_sample_has_every_key_with_its_meaning() -> None:
    text = read("docs", "reference/shardforge.toml")
    sample = tomllib.loads(text)
    keys = {(section, name): doc for section, name, _, doc in entries(Config())}
    assert {(section, name) for section, table in sample.items() for name in table} == set(keys)
    assert load(ROOT / "docs" / "reference/shardforge.toml") == Config()
    lines = text.splitlines()
    section = ""
    for number, line in enumerate(lines):
        if heading := re.fullmatch(r"\[(\w+)\]", line):
            section = heading[1]
        elif setting := re.match(r"(\w+) = ", line):
            doc = keys[section, setting[1]]
            assert lines[number - 1] == f"# {doc}", f"[{section}] {setting[1]}"


def modules_named(document: str) -> set[str]:
    """Words in code style that look like a module or package of the source."""
    words = {word for code in CODE.findall(document) for word in code.split()}
    expanded = set()
    for word in words:
        braces = re.fullmatch(r"(.*)\{([\w,]+)\}(.*)", word)
        expanded |= {braces[1] + p + braces[3] for p in braces[2].split(",")} if braces else {word}
    return {w for w in expanded if re.fullmatch(r"[a-z_][\w/]*(\.py|/)|(sql|server|tests)/[\w/]+", w)}


OUTSIDE = (
    "app/",
    "cluster/",
    "shards/",
    "logs/",
    "former/",
    "data/",
    "wal/",
    "damaged/",
    "columns/",
    "docs/",
    "bench/",
    "dist/",
    "conftest.py",
)
"""Names in the data directory, in the repository beside the source, and in a user's project."""


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_modules_named_exist(document: Path) -> None:
    files = {f.relative_to(SOURCE).as_posix() for f in SOURCE.rglob("*.py")}
    packages = {Path(f).parent.as_posix() for f in files}
    for module in modules_named(document.read_text(encoding="utf-8")):
        if (ROOT / module).exists() or module.startswith(OUTSIDE):
            continue
        if module.endswith(".py"):
            assert any(f"/{file}".endswith(f"/{module}") for file in files), module
        else:
            assert module.rstrip("/") in packages, module


def test_the_tours_name_the_files_that_define_things() -> None:
    for name, path in re.findall(r"`([\w.]+)`\s\(`([\w/]+\.py)`\)", read("docs", "ARCHITECTURE.md")):
        source = (SOURCE / path).read_text(encoding="utf-8")
        for part in name.split("."):
            assert re.search(rf"\b(class|def) {part}\b", source), f"{name} in {path}"


def test_every_package_is_on_the_map() -> None:
    text = read("docs", "ARCHITECTURE.md")
    named = modules_named(text) | set(CODE.findall(text))
    for package in sorted(f.parent.relative_to(SOURCE).as_posix() for f in SOURCE.glob("*/**/__init__.py")):
        assert any(word.startswith(f"{package}/") for word in named), f"{package}/ is not on the code map"


COMMANDS: Any = typer.main.get_command(app)


def command(words: list[str]) -> Any:
    """The command that `shardforge <words>` runs; fails when there is none."""
    found = COMMANDS
    for word in words:
        assert word in getattr(found, "commands", {}), f"no command {' '.join(words)}"
        found = found.commands[word]
    return found


def shown_commands(text: str) -> list[str]:
    """Lines and code words that a reader would type."""
    blocks = re.findall(r"^```(?:sh)?\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    lines = [line.removeprefix("$ ") for block in blocks for line in block.splitlines()]
    prose = re.sub(r"^```.*?^```", "", text, flags=re.DOTALL | re.MULTILINE)
    return lines + [" ".join(c.split()) for c in re.findall(r"`([^`]+)`", prose)]


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_commands_exist(document: Path) -> None:
    targets = set(re.findall(r"^([\w-]+):", read("Makefile"), re.MULTILINE))
    for line in shown_commands(document.read_text(encoding="utf-8")):
        if made := re.match(r"make ([a-z][\w-]*)\b", line):
            assert made[1] in targets, line
        if ran := re.match(r"shardforge ((?:[a-z][a-z-]* ?)+)(.*)", line):
            words = ran[1].split()
            known = command(words)
            options = {o for p in known.params for o in p.opts} | {"--help"}
            assert set(re.findall(r"--[\w-]+", ran[2])) <= options, line


@pytest.mark.parametrize("page", reference.PAGES)
def test_the_references_say_what_the_code_says(page: str) -> None:
    assert read("docs", page) == reference.PAGES[page](), "run `make reference`"


def test_the_lock_of_the_site_has_hashes_and_names_no_host() -> None:
    lock = read("requirements-docs.lock")
    assert "--hash=sha256:" in lock
    assert "://" not in lock


def test_every_command_is_documented() -> None:
    text = " ".join(d.read_text(encoding="utf-8") for d in DOCUMENTS if f"reference/{d.name}" not in reference.PAGES)
    for name in command([]).commands:
        assert f"shardforge {name}" in text, name


def anchor_of(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-")


def anchors_of(document: Path) -> set[str]:
    text = document.read_text(encoding="utf-8")
    headings = re.findall(r"^#+ (.*)", text, re.MULTILINE)
    named = re.findall(r'<a id="([\w-]+)"', text)
    return {*named, *map(anchor_of, headings)}


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_links_lead_somewhere(document: Path) -> None:
    for target, anchor in re.findall(r"\]\(([^)#\s]*)#?([^)\s]*)", document.read_text(encoding="utf-8")):
        if "://" not in target:
            page = document.parent / target if target else document
            assert page.exists(), target
            assert not anchor or anchor in anchors_of(page), f"{target}#{anchor}"


def section_of(page: Path, anchor: str) -> str:
    """The text from an anchor up to the next heading that is not below it."""
    text = page.read_text(encoding="utf-8")
    for heading in re.finditer(r"^(#+) (.*)", text, re.MULTILINE):
        if anchor_of(heading[2]) == anchor:
            return heading[2] + re.split(rf"\n#{{1,{len(heading[1])}}} ", text[heading.end() :])[0]
    return text.partition(f'<a id="{anchor}"')[2].partition("\n#")[0]


def stems(text: str) -> set[str]:
    return {word[:4] for word in re.findall(r"[a-z]{3,}", text.lower())} - {"the", "and", "its", "for"}


POINTERS = stems("below design figures measured")
"""Words of a link that say where it leads, and not what is there."""


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_a_link_has_a_word_of_its_section(document: Path) -> None:
    """A heading that still exists may have lost the subject for which a link leads to it."""
    strays = []
    for label, target, anchor in re.findall(
        r"\[([^]]+)\]\(([\w./-]*)#([\w-]+)\)", document.read_text(encoding="utf-8")
    ):
        page = document.parent / target if target else document
        if not stems(label) & (stems(f"{page.stem} {section_of(page, anchor)}") | POINTERS):
            strays.append(f"[{label}]({target}#{anchor})")
    assert not strays


def test_the_example_of_the_readme_prints_what_it_says(capsys: pytest.CaptureFixture[str]) -> None:
    [example] = re.findall(r"^```python\n(.*?)^```", read("README.md"), re.DOTALL | re.MULTILINE)
    exec(compile(example, "README.md", "exec"), {})
    assert capsys.readouterr().out.splitlines()[-1] == example.rstrip().rpartition("# ")[2] == "[('tea',)]"


def test_the_readme_leads_to_every_page() -> None:
    table = read("README.md").partition("## Manual")[2]
    for page in USER_PAGES:
        assert f"({name_of(page)})" in table, page.name


WORDS_MAX = 60_000


def test_the_users_pages_stay_short() -> None:
    assert sum(len(page.read_text(encoding="utf-8").split()) for page in [ROOT / "README.md", *USER_PAGES]) <= WORDS_MAX


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_keys_and_benchmarks_named_exist(document: Path) -> None:
    text = document.read_text(encoding="utf-8")
    keys = {f"{section}.{name}" for section, name, _, _ in entries(Config())}
    sections = "|".join(section.name for section in fields(Config))
    assert set(re.findall(rf"`((?:{sections})\.(?!(?:toml|py|key)\b)\w+)", text)) <= keys
    for module in re.findall(r"python -m ((?:bench|tests)\.[\w.]*\w)", text):
        path = ROOT.joinpath(*module.split("."))
        assert path.with_suffix(".py").exists() or (path / "__main__.py").exists(), module


def test_every_extension_is_in_the_table() -> None:
    table = section_of(ROOT / "docs" / "reference/sql.md", "extensions")
    named = {name for row in re.findall(r"^\| (.*?) \|", table, re.MULTILINE) for name in CODE.findall(row)}
    assert named == {"plpgsql", *pgdata.extensions()}


QUOTED = [
    ("reference/high-availability.md", "| {:g} s, and up to two more", authority.DEAD_SECONDS),
    ("reference/high-availability.md", "logins wait. | {:g} s |", authority.LEASE_SECONDS),
    (
        "reference/high-availability.md",
        "every shard. | {:g} s |",
        authority.LEASE_SECONDS + lifecycle.STANDBY_TICKS * lifecycle.TICK_SECONDS,
    ),
    (
        "reference/high-availability.md",
        "57P01. | {:g} s,",
        authority.LEASE_SECONDS + lifecycle.CUT_OFF_TICKS * lifecycle.TICK_SECONDS,
    ),
    ("reference/high-availability.md", "40001. | {:g} s |", reclaim.ANSWER_SECONDS),
    ("reference/high-availability.md", "57P03. | {:g} s |", client.UNREACHABLE_SECONDS),
    ("reference/high-availability.md", "link has worked for {:g} s", probation.PROBATION_ROUNDS * links.ROUND_SECONDS),
    ("reference/high-availability.md", "doubles up to {:g} s", probation.PROBATION_ROUNDS_MAX * links.ROUND_SECONDS),
    ("reference/high-availability.md", "has been healthy for {:g} s", probation.PROBATION_ROUNDS * links.ROUND_SECONDS),
    ("reference/high-availability.md", "take more than {} ms", sickness.SYNC_MS),
    ("reference/high-availability.md", "round trip of more than {} ms", sickness.ROUND_TRIP_MS),
    ("reference/guarantees.md", "expire after {:g} hours", commit_keys.RETENTION_US / 3600e6),
    ("reference/guarantees.md", "no recovery point for {:g} minutes", rules.OUTAGE_SECONDS / 60),
    ("reference/guarantees.md", "a gap after {:g} s", rules.GRACE_SECONDS),
    ("reference/guarantees.md", "they are kept for {:g} s", garbage.LOW_SPACE_RETENTION_US / 1e6),
    ("reference/guarantees.md", "agree within {:g} s", clocks.TOLERANCE_US / 1e6),
    ("reference/shards.md", "never lower the limit below {:g} GB", size_limit.FLOOR_BYTES / 2**30),
    ("internals/sickness.md", "explains | {} ms |", sickness.PAUSE_MS),
    ("internals/sickness.md", "| {} ms a second |", sickness.CORE_WAIT_MS),
    ("internals/transactions.md", "each page of {:,} locks", KEYS_A_PAGE),
    ("internals/transactions.md", "versions {} keys at a time", KEYS_A_STEP),
    ("internals/writes.md", "{:,} writes in one shard", commit.LARGE),
    ("internals/writes.md", "{:,} writes in one command", commit.DENSE),
]


@pytest.mark.parametrize(("page", "words", "number"), QUOTED)
def test_timeouts_and_limits_are_those_of_the_code(page: str, words: str, number: float) -> None:
    assert words.format(number) in read("docs", page)


UNITS = {"": 1, "s": 1, "minutes": 60, "hours": 3600, "MB": 1 << 20, "GB": 1 << 30}


@pytest.mark.parametrize("page", USER_PAGES, ids=name_of)
def test_a_default_in_brackets_is_that_of_the_code(page: Path) -> None:
    for key, number, unit in re.findall(r"`(\w+\.\w+)` \((\d+) ?(\w*)", page.read_text(encoding="utf-8")):
        default = value_of(Config(), key)
        if isinstance(default, str):
            assert default == f"{number}{unit[0]}", key
        else:
            assert default == int(number) * UNITS[unit] * (1000 if unit and key.endswith("_ms") else 1), key


def test_metrics_named_exist() -> None:
    source = "\n".join(f.read_text(encoding="utf-8") for f in SOURCE.rglob("*.py"))
    known = set(re.findall(r'"(?:shardforge_)?(\w+)"', source))
    text = "\n".join(page.read_text(encoding="utf-8") for page in USER_PAGES)
    named = set(re.findall(r"`shardforge_(\w+)", text)) - {"db"}  # a fixture of pytest
    assert not {name for name in named if known.isdisjoint((name, name.removeprefix("standby_")))}


def test_the_version_is_the_same_everywhere() -> None:
    assert tomllib.loads(read("pyproject.toml"))["tool"]["hatch"]["version"]["path"] == "src/shardforge/__init__.py"
    assert f'appVersion: "{__version__}"' in read("deploy", "helm", "shardforge", "Chart.yaml")
    assert f"image: shardforge:{__version__}" in read("deploy", "helm", "shardforge", "values.yaml")
    assert re.search(rf"^## {re.escape(__version__)}\b", read("CHANGELOG.md"), re.MULTILINE)


RECORDS = sorted((ROOT / "docs" / "internals" / "decisions").glob("[0-9]*.md"))


def test_decision_records_are_numbered_and_titled() -> None:
    numbers = [int(record.name[:4]) for record in RECORDS]
    assert len(set(numbers)) == len(numbers)
    for record in RECORDS:
        assert record.read_text(encoding="utf-8").startswith(f"# {int(record.name[:4])}."), record.name


def test_the_index_has_every_record_and_design_page() -> None:
    index = read("docs", "internals", "README.md")
    for page in [*RECORDS, *ROOT.glob("docs/internals/[a-z]*.md")]:
        assert f"{page.name})" in index, page.name


def test_cited_records_and_pages_exist() -> None:
    numbers = {int(record.name[:4]) for record in RECORDS}
    code = [file for folder in ("src", "tests", "bench") for file in (ROOT / folder).rglob("*.py")]
    for file in [*DOCUMENTS, *code, *ROOT.glob("*.py"), ROOT / "Makefile", ROOT / "pyproject.toml"]:
        text = file.read_text(encoding="utf-8")
        for number in re.findall(r"ecision(?:s?\s+|s/)(\d+)", text):
            assert int(number) in numbers, f"{name_of(file)} cites record {number}"
        for page in re.findall(r"docs/[\w/-]+\.md", text):
            assert (ROOT / page).exists(), f"{name_of(file)} cites {page}"
