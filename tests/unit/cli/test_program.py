"""The program before its command line."""

from __future__ import annotations

import os
import sys

import pytest

from shardforge import __main__ as program


class BeginsAgainError(Exception):
    """What takes the place of a program that begins again."""


@pytest.fixture
def begun(monkeypatch: pytest.MonkeyPatch) -> list[list[str]]:
    """With what the program begins again."""
    calls: list[list[str]] = []

    def execv(_: str, arguments: list[str]) -> None:
        calls.append(arguments)
        raise BeginsAgainError

    monkeypatch.setattr(os, "execv", execv)
    monkeypatch.setattr(sys, "platform", "linux")
    monkeypatch.setattr(sys, "argv", ["shardforge", "start", "--help"])
    monkeypatch.setattr(sys, "orig_argv", ["python3", "-X", "dev", "-m", "shardforge", "start", "--help"])
    return calls


def test_a_node_begins_again_with_large_pages(begun: list[list[str]], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GLIBC_TUNABLES", "glibc.malloc.check=0")
    with pytest.raises(BeginsAgainError):
        program.main()
    assert begun == [[sys.executable, "-X", "dev", "-m", "shardforge", "start", "--help"]]
    assert os.environ["GLIBC_TUNABLES"] == f"glibc.malloc.check=0:{program.MEMORY}"
    with pytest.raises(SystemExit):
        program.main()
    assert len(begun) == 1


def test_who_has_chosen_is_left_alone(begun: list[list[str]], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GLIBC_TUNABLES", "glibc.malloc.hugetlb=0")
    with pytest.raises(SystemExit):
        program.main()
    assert begun == []
