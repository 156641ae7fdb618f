"""Every option of a command appears in its help."""

import typer

from shardforge.cli.main import app


def test_no_command_has_a_hidden_option() -> None:
    commands = [typer.main.get_command(app)]
    for command in commands:
        commands += getattr(command, "commands", {}).values()
    assert [(command.name, one.name) for command in commands for one in command.params if one.hidden] == []
