"""`shardforge config show` prints a file that loads again."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from shardforge.cli.main import app
from shardforge.config import Config, entries, load


@pytest.mark.parametrize("text", ['C:\\data "x"', "Größe 😀", "a\nb\t\x1b\x7f"])
def test_special_characters_survive_the_round_trip(tmp_path: Path, text: str) -> None:
    environment = {"SHARDFORGE_CLUSTER_DATA_DIRECTORY": text}
    file = tmp_path / "shown.toml"
    file.write_text(CliRunner().invoke(app, ["config", "show"], env=environment).stdout, encoding="utf-8")
    assert load(file).cluster.data_directory == text


def test_each_key_is_described_and_the_password_is_hidden() -> None:
    shown = CliRunner().invoke(app, ["config", "show"], env={"SHARDFORGE_SECURITY_PASSWORD": "hunter2"}).stdout
    assert "hunter2" not in shown
    assert "# password is set, and not shown." in shown
    assert [name for _, name, _, doc in entries(Config()) if f"# {doc}\n" not in shown] == ["password"]
