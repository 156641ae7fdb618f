"""The files of `deploy/`, by their own linters; and postgres_exporter."""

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


def check(program: str, *arguments: object) -> str:
    variables = {**os.environ, "PASSWORD": "a", "CLUSTER_KEY": "b"}
    words = [program, *map(str, arguments)]
    done = subprocess.run(words, cwd=DEPLOY, env=variables, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def queries() -> list[str]:
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    return [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]


LINTERS = [
    "dockerfile-utils lint Dockerfile",
    "docker-compose -f compose.yaml config --quiet",
    "helm lint --strict helm/shardforge",
    "helm lint --strict helm/shardforge --set certsSecret=c,replicas=1,env.A=1,storage.className=fast",
    "promtool check rules alerts.yml",
    "haproxy -c -f haproxy.cfg",
]


@pytest.mark.parametrize("line", [pytest.param(line, marks=pytest.mark.needs(line.split()[0])) for line in LINTERS])
def test_a_file_passes_its_linter(line: str) -> None:
    check(*line.split())


LOOKUP = 'lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name'
PROCESSES = "SHARDFORGE_CLUSTER_PROCESSES"


@pytest.mark.parametrize(
    ("variables", "values", "expected"),
    [
        (None, "replicas=3", "auto"),
        (None, f"env.{PROCESSES}=3", "3"),
        ({"POD_NAME": "a"}, "replicas=3", "1"),
        ({PROCESSES: "auto"}, "replicas=3", "auto"),
        ({PROCESSES: "1"}, "processes=8", "8"),
    ],
)
@pytest.mark.needs("helm")
def test_a_new_release_uses_the_cores_and_an_upgrade_keeps_its_processes(
    variables: dict[str, str] | None, values: str, expected: str, tmp_path: Path
) -> None:
    """`variables` are those of the installed pods. A value stands in for the API server, which would tell them."""
    chart = Path(shutil.copytree(DEPLOY / "helm" / "shardforge", tmp_path / "chart"))
    template = chart / "templates" / "_helpers.tpl"
    if variables is not None:
        container = {"env": [{"name": name, "value": value} for name, value in variables.items()]}
        with (chart / "values.yaml").open("a") as file:
            print("installed:", json.dumps({"spec": {"template": {"spec": {"containers": [container]}}}}), file=file)
        template.write_text(template.read_text().replace(LOOKUP, ".Values.installed"))
    rendered = check("helm", "template", chart, "--set", values)
    assert re.findall(rf'name: {PROCESSES}\s+value: "(.*)"', rendered) == [expected]


def rendered_with(values: dict[str, object], folder: Path) -> str:
    (folder / "values.json").write_text(json.dumps(values))  # numbers of a file are floats, unlike those of --set
    return check("helm", "template", "db", "helm/shardforge", "--values", folder / "values.json")


@pytest.mark.needs("helm")
def test_the_values_of_the_chart_reach_the_pods(tmp_path: Path) -> None:
    values: dict[str, object] = {
        "env": {"MANY": 1_000_000, "SHARE": 0.25, "OFF": False, "SHARDFORGE_CLUSTER_DRAIN_SEC": 300},
        "stopWaitSeconds": 1_000_000,
        "tolerations": [{"operator": "Exists"}],
        "affinity": {"nodeAffinity": {}},
        "zones": {"spread": "required"},
        "backup": {"destination": "s3://bucket/shop", "credentialsSecret": "store", "keySecret": "key"},
        "serviceMonitor": {"enabled": True},
    }
    rendered = rendered_with(values, tmp_path)
    variables = dict(re.findall(r'name: (\w+)\s+value: "(.*)"', rendered))
    assert {"MANY": "1000000", "SHARE": "0.25", "OFF": "false"}.items() <= variables.items()
    assert variables["SHARDFORGE_BACKUP_DESTINATION"] == "s3://bucket/shop"
    for line in [
        "terminationGracePeriodSeconds: 1000363",
        'tolerations: [{"operator":"Exists"}]',
        "shareProcessNamespace: true",
        '- "363"',
        "nodeAffinity:",
        "podAntiAffinity:",
        "whenUnsatisfiable: DoNotSchedule",
        'secretRef: {name: "store"}',
        "kind: ServiceMonitor",
    ]:
        assert line in rendered


@pytest.mark.needs("helm")
def test_the_schema_of_the_chart_refuses_a_misspelled_value(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="destnation"):
        rendered_with({"backup": {"destnation": "s3://bucket/shop"}}, tmp_path)


BEHIND, REMAINING = "shardforge_slot_behind_seconds", "shardforge_slot_remaining_seconds"
AGE, INTERVAL = "shardforge_backup_age_seconds", "shardforge_backup_interval_seconds"
SCENES = [
    ({"shardforge_backup_failing": "0+0x37 1 1 1", "shardforge_backup_missing": "0+0x40"}, {"BackupFails"}),
    ({"shardforge_backup_failing": "0+0x39 1", AGE: "590+0x40", INTERVAL: "600+0x40"}, set()),
    ({"shardforge_backup_chores_failing": "2+0x40"}, {"BackupChoresFail"}),
    ({AGE: "0+60x40", INTERVAL: "10+0x40"}, {"BackupLate"}),
    ({AGE: "80000+60x40"}, set()),
    ({AGE: "95000+60x40"}, {"BackupLate"}),
    ({"shardforge_backup_missing": "1+0x40"}, {"NoBackup"}),
    ({'up{instance="a"}': "1+0x40", 'up{instance="b"}': "0+0x40"}, {"NodeDown"}),
    ({'up{instance="a"}': "0+0x40", 'up{instance="b"}': "0+0x40"}, {"NodeDown", "AllNodesDown"}),
    ({'up{instance="a"}': "1 1 stale"}, {"AllNodesDown"}),
    ({"shardforge_ready": "0+0x40", 'shardforge_sick{cause="disk"}': "1+0x40"}, {"NodeSick", "Unavailable"}),
    ({"shardforge_ready": "0+0x40", 'shardforge_sick{cause="disk"}': "0+0x40"}, {"NodeNotReady", "Unavailable"}),
    ({"shardforge_slot_active": "1+0x40", BEHIND: "5+0x40", REMAINING: "9000+0x40"}, set()),
    (
        {"shardforge_slot_active": "0+0x40", BEHIND: "4000+60x40", REMAINING: "80000-60x40"},
        {"SlotInactive", "SlotBehind"},
    ),
    ({BEHIND: "400+0x40", REMAINING: "200+0x40"}, {"SlotNearlyLost"}),
    ({'shardforge_job_failing{name="purge"}': "0+0x36 1 1 1 1"}, {"JobFails"}),
    ({'shardforge_log_file_failing{file="audit.log"}': "0+0x39 1"}, {"AuditLogFails"}),
    ({'shardforge_log_file_failing{file="stderr"}': "1+0x40"}, {"LogLosesLines"}),
    ({'shardforge_log_lines_dropped_total{file="query.log"}': "0+0x35 7+0x4"}, {"LogLosesLines"}),
    ({"shardforge_audit_log_bytes": "0+2x40", "shardforge_audit_log_max_bytes": "100+0x40"}, {"AuditLogNearlyFull"}),
    ({"shardforge_audit_log_bytes": "0+2x40", "shardforge_audit_log_max_bytes": "0+0x40"}, set()),
    ({"shardforge_slot_lost": "0+0x39 1"}, {"SlotLost"}),
    ({"shardforge_standby_behind_seconds": "3620+0x40", "shardforge_standby_delay_seconds": "3600+0x40"}, set()),
    ({"shardforge_standby_behind_seconds": "0+60x40", "shardforge_standby_delay_seconds": "0+0x40"}, {"StandbyBehind"}),
    ({"shardforge_standby_failing": "1+0x40"}, {"StandbyFails"}),
    ({"shardforge_subscription_enabled": "0+0x40"}, {"SubscriptionStopped"}),
    ({"shardforge_subscription_enabled": "1+0x40", "shardforge_subscription_errors_total": "0+0x37 3 3 3"}, set()),
    ({"shardforge_subscription_errors_total": "0+12x40"}, {"SubscriptionFails"}),
    ({"shardforge_subscription_lag_seconds": "0+60x40"}, {"SubscriptionBehind"}),
]
"""The values of some series in 40 minutes, and the alerts that fire then."""


@pytest.mark.needs("promtool")
def test_alerts_fire_when_they_should_and_only_then(tmp_path: Path) -> None:
    def case(series: dict[str, str], alerts: set[str]) -> dict[str, object]:
        named = {'up{instance="a"}': "1+0x40"} | series
        labelled = {
            (name if "{" in name else name + "{}").replace("{", '{job="shardforge",'): named[name] for name in named
        }
        firing = [{"labels": f'{{alertname="ShardForge{name}"}}', "value": 1} for name in alerts]
        query = 'max by (alertname) (ALERTS{alertstate="firing"})'
        return {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in labelled.items()],
            "promql_expr_test": [{"expr": query, "eval_time": "40m", "exp_samples": firing}],
        }

    tests = {"rule_files": [str(DEPLOY / "alerts.yml")], "tests": [case(*scene) for scene in SCENES]}
    (tmp_path / "alerts.json").write_text(json.dumps(tests))
    check("promtool", "test", "rules", tmp_path / "alerts.json")


@pytest.mark.needs("systemd-analyze")
def test_the_unit_passes_systemd(tmp_path: Path) -> None:
    unit = tmp_path / "shardforge.service"  # systemd wants the program to be there
    unit.write_text((DEPLOY / unit.name).read_text().replace("/opt/shardforge/bin/shardforge", "/bin/true"))
    check("systemd-analyze", "verify", unit)


@pytest.mark.needs("promtool")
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


@pytest.mark.needs("prometheus-postgres-exporter")
def test_postgres_exporter_scrapes_without_an_error(server: ServerProcess, tmp_path: Path) -> None:
    port, said = free_port(), tmp_path / "log"
    words = [shutil.which("prometheus-postgres-exporter"), f"--web.listen-address=127.0.0.1:{port}"]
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
