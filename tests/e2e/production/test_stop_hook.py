"""The decisions of the chart's preStop hook, with a script for `shardforge` and a list for the API server."""

from __future__ import annotations

import ast
import itertools
import json
import socket
from pathlib import Path
from types import ModuleType

import pytest
import typer

from shardforge.cli import stopping
from tests.paths import ROOT

pytestmark = pytest.mark.e2e

SOURCE = (ROOT / "deploy/helm/shardforge/files/pre_stop.py").read_text()


@pytest.fixture
def hook() -> ModuleType:
    module = ModuleType("pre_stop")
    exec(SOURCE, vars(module))  # an import would leave a cache in the chart
    module.LOOK_SECONDS = 0.01
    return module


def calls(hook: ModuleType, folder: Path, fates: list[object], script: str) -> list[str]:
    """The options of each start of the command. The last of the `fates` stays."""
    log, answers = folder / "calls", itertools.chain(fates, itertools.repeat(fates[-1]))
    log.touch()
    hook.COMMAND = ["sh", "-c", f'log={log}; echo "$1" >> $log; {script}', "shardforge"]
    hook.ask_fate = lambda *_: next(answers)
    assert hook.hold("shop", "db", 60)
    return log.read_text().splitlines()


def test_a_shrink_outlasts_requests_that_fail(hook: ModuleType, tmp_path: Path) -> None:
    assert calls(hook, tmp_path, [None, None, hook.Fate.LEAVES, None], "true") == ["--leave"]


def test_a_pod_that_never_reaches_the_api_server_is_taken_to_return(hook: ModuleType, tmp_path: Path) -> None:
    hook.PATIENCE_SECONDS = 0.02
    assert calls(hook, tmp_path, [None], "true") == [""]


def test_a_command_that_fails_is_started_again(hook: ModuleType, tmp_path: Path) -> None:
    script = "[ $(wc -l < $log) -gt 2 ] || exit 2"
    assert calls(hook, tmp_path, [hook.Fate.RETURNS], script) == ["", "", ""]


def test_the_annotation_lets_only_the_pods_go_that_it_names(hook: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POD_NAME", "db-2")
    monkeypatch.setenv("POD_UID", "uid-b")

    def fate(replicas: int, uids: str) -> str:
        found = {"metadata": {"annotations": {"shardforge/stop-now": uids}}, "spec": {"replicas": replicas}}
        return hook.fate_in(json.dumps(found).encode()).name

    assert [fate(3, "uid-a"), fate(2, "uid-a")] == ["RETURNS", "LEAVES"]
    assert fate(3, "uid-a uid-b") == fate(2, "uid-b") == fate(0, "") == "STOPS_NOW"


def test_a_node_that_hangs_may_stop_after_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stopping, "KNOCK_SECONDS", 0.01)
    monkeypatch.setattr(stopping, "PAUSE_SECONDS", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        monkeypatch.setenv("SHARDFORGE_CLUSTER_BIND_ADDRESS", f"127.0.0.1:{deaf.getsockname()[1]}")
        with pytest.raises(typer.Exit):
            stopping.prepare_stop(wait=0)
        monkeypatch.setattr(stopping, "SILENCE_SECONDS", 0.05)
        stopping.prepare_stop(wait=20)


def test_the_python_of_the_previous_image_can_parse_the_hook() -> None:
    """The chart supports the image of 0.6.0, which has Python 3.11."""
    ast.parse(SOURCE, feature_version=(3, 11))  # COMPAT 0.6
