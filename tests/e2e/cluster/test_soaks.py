"""Short runs of the soaks, and the words that make them."""

from __future__ import annotations

from pathlib import Path

import pytest

from shardforge import limits
from tests.e2e.clusters import ClusterProcesses
from tests.e2e.soaks.faults import WordError
from tests.e2e.soaks.rows import soaks_of
from tests.e2e.soaks.runner import play, running
from tests.slow import slow_after

pytestmark = pytest.mark.e2e

SHORT = [
    "kill rounds=6",
    "chaos nodes=3 rounds=0 opening=kill:controller,cut:controller,pause:any,split:any+kill:any,hang:controller",
    "mirrors nodes=3 rounds=0 opening=kill:owner,pause:reader",
    "mirrors nodes=1 processes=2 rounds=0 opening=kill:owner,pause:reader",  # a lone voter's lease has no end
    "kill loads rounds=2 limits=seeded",
]


@pytest.mark.parametrize("words", slow_after(1, SHORT), ids=lambda words: "-".join(words.split()[:2]))
def test_nothing_is_wrong_while_nodes_are_disturbed(tmp_path: Path, words: str) -> None:
    name, *changes = words.split()
    play(*soaks_of(name, "limits=", *changes), ClusterProcesses(tmp_path))


def test_no_value_comes_twice_and_no_replicated_row_is_stale_on_five_nodes(tmp_path: Path) -> None:
    """Each fault lasts until its victim is declared dead, so writes are acknowledged that a paused node has missed."""
    opening = "opening=pause:any,kill:controller,pause:controller"
    play(*soaks_of("caches", "limits=", "rounds=0", "down=6,7", opening), ClusterProcesses(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "loss", "words"),
    [
        ("pairs", "DELETE FROM log WHERE value = 1", "the log has"),
        ("inserts", "UPDATE kept SET value = 0 WHERE value = 1", "has lost"),
        ("bank", "UPDATE from_round_1.accounts SET balance = balance - 1 WHERE id = 1", "in all accounts"),
    ],
)
def test_a_soak_notices_a_loss(tmp_path: Path, workload: str, loss: str, words: str) -> None:
    cluster = ClusterProcesses(tmp_path)
    with pytest.raises(AssertionError, match=words), running(*soaks_of(workload, "nodes=1"), cluster) as run:
        run.execute(loss)
    assert not cluster.running


def test_words_change_and_combine_soaks() -> None:
    [soak] = soaks_of("failover", "standby", "loads", "pause:any", "seconds=9", "raft.max_log_entries=5", "seed=7")
    assert [kind.__name__ for kind in soak.workloads] == ["Backups", "Standby", "Inserts", "Histories"]
    assert {"kill:controller", "kill:store", "pause:any"} < set(soak.faults)
    assert (soak.histories, soak.rounds, soak.seconds) == (("loads",), 0, 9)
    assert soak.variables.items() >= {(limits.VARIABLE, "7"), ("SHARDFORGE_RAFT_MAX_LOG_ENTRIES", "5")}


@pytest.mark.parametrize("word", ["lods", "rounds=many", "down=1", "kil:any", "kill:store", "cut:any"])
def test_a_wrong_word_is_refused_before_a_node_starts(tmp_path: Path, word: str) -> None:
    with pytest.raises(WordError):
        play(*soaks_of("kill", "processes=2", word), ClusterProcesses(tmp_path))
    assert not any(tmp_path.iterdir())
