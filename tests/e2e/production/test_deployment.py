"""The files of `deploy/`, by their own linters where those are installed; and postgres_exporter."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.e2e.commands import fetch
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until
from tests.paths import ROOT

pytestmark = pytest.mark.e2e

DEPLOY = ROOT / "deploy"


def installed(program: str) -> str:
    return shutil.which(program) or pytest.skip(f"{program} is not installed")


def check(program: str, *arguments: object) -> None:
    variables = {**os.environ, "PASSWORD": "a", "CLUSTER_KEY": "b"}
    words = [installed(program), *map(str, arguments)]
    done = subprocess.run(words, cwd=DEPLOY, env=variables, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def queries() -> list[str]:
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    return [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]


@pytest.mark.parametrize(
    "line",
    [
        "dockerfile-utils lint Dockerfile",
        "docker-compose -f compose.yaml config --quiet",
        "helm lint --strict helm/shardforge",
        "helm lint --strict helm/shardforge --set certsSecret=c,replicas=1,env.A=1,storage.className=fast",
        "promtool check rules alerts.yml",
        "haproxy -c -f haproxy.cfg",
    ],
)
def test_a_file_passes_its_linter(line: str) -> None:
    check(*line.split())


def test_the_unit_passes_systemd(tmp_path: Path) -> None:
    unit = tmp_path / "shardforge.service"  # systemd wants the program to be there
    unit.write_text((DEPLOY / unit.name).read_text().replace("/opt/shardforge/bin/shardforge", "/bin/true"))
    check("systemd-analyze", "verify", unit)


def test_prometheus_reads_the_queries_of_the_dashboard(tmp_path: Path) -> None:
    rules = [{"record": f"q{number}", "expr": query} for number, query in enumerate(queries())]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    check("promtool", "check", "rules", tmp_path / "rules.json")


def test_a_node_has_the_metrics_of_the_alerts_and_the_dashboard(fresh: ServerProcess) -> None:
    fresh.arguments = ("--metrics-port", str(port := free_port()))
    fresh.start()
    with fresh.connect() as client:
        client.execute("SELECT 1")
    named = set(re.findall(r"(?:shardforge|process)_\w+", (DEPLOY / "alerts.yml").read_text() + " ".join(queries())))
    assert named <= set(re.findall(r"\w+", fetch(port, "/metrics")[1]))


def test_postgres_exporter_scrapes_without_an_error(server: ServerProcess, tmp_path: Path) -> None:
    port, said = free_port(), tmp_path / "log"
    words = [installed("prometheus-postgres-exporter"), f"--web.listen-address=127.0.0.1:{port}"]
    source = {"DATA_SOURCE_NAME": f"{server.dsn} sslmode=disable"}
    with said.open("w") as log, subprocess.Popen(words, env=source, stderr=log, cwd=tmp_path) as exporter:
        try:
            until(lambda: fetch(port, "/")[0])
            lines = fetch(port, "/metrics")[1].splitlines()
        finally:
            exporter.kill()
    assert {"pg_up 1", "pg_exporter_last_scrape_error 0"} <= set(lines), said.read_text()
    assert not re.search("level=error|err=", said.read_text(), re.IGNORECASE), said.read_text()
    assert any(line.startswith("pg_stat_database_xact_commit") for line in lines)
