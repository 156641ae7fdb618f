"""Real nodes that are treated as Kubernetes treats its pods."""

from __future__ import annotations

import shutil
import ssl
from pathlib import Path

import pytest

from shardforge.cli.signing import new_authority, signed
from tests.e2e.commands import command, fetch
from tests.e2e.servers import ServerProcess, free_port
from tests.e2e.waiting import until
from tests.secret_volumes import swap_secret

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def issue(secret: Path) -> str:
    """Fill the Secret from a new authority; the certificate."""
    authority = new_authority("test", 100)
    certificate, key = signed(*authority, "node", ["127.0.0.1"], 90)
    swap_secret(secret, certificate, key, authority[0])
    return certificate.decode()


def prepare_stop(node: ServerProcess, *options: str) -> int:
    own = {"SHARDFORGE_CLUSTER_BIND_ADDRESS": node.advertised, "SHARDFORGE_CLUSTER_DATA_DIRECTORY": str(node.data)}
    return command("cluster", "prepare-stop", *options, settings=node.settings | own).returncode


def test_an_address_without_a_node_is_named_so_that_it_does_not_pass_for_leave_to_stop() -> None:
    address = f"127.0.0.1:{free_port()}"
    done = command("cluster", "prepare-stop", "--check", settings={"SHARDFORGE_CLUSTER_BIND_ADDRESS": address})
    assert (done.returncode, done.stderr) == (
        0,
        f"no node is listening on {address}, so there is nothing to wait for\n",
    )


def test_a_machine_renews_its_certificates_leaves_and_comes_back_with_its_volume(tmp_path: Path) -> None:
    secret, http = tmp_path / "secret", free_port()
    secret.mkdir()
    issue(secret)
    settings = {"SHARDFORGE_SECURITY_CERTS": str(secret), "SHARDFORGE_CLUSTER_UNREADY_SEC": "0"}
    first = ServerProcess(tmp_path / "first", settings=settings)
    joins = {"SHARDFORGE_CLUSTER_JOIN": first.advertised, "SHARDFORGE_CLUSTER_REJOIN": "true"}
    options = ("--processes", "2", "--metrics-port", str(http))
    second = ServerProcess(tmp_path / "second", settings=settings | joins, arguments=options)
    try:
        first.start()
        second.start()
        until(lambda: "process 2 serves" in (second.folder / "stderr").read_text())
        renewed = issue(secret)
        until(lambda: fetch(http, "/safez")[0] == 200)
        for node, processes in ((first, 1), (second, 2)):
            said = node.folder / "stderr"
            until(lambda said=said, count=processes: said.read_text().count("certificates have changed") == count)
        assert ssl.get_server_certificate(("127.0.0.1", http)) == renewed
        assert fetch(http, "/readyz?safe")[0] == 200
        assert (prepare_stop(second, "--check"), prepare_stop(second, "--check", "--leave")) == (0, 2)
        assert prepare_stop(second) == 0
        shutil.copytree(second.data / "cluster", tmp_path / "identity")

        assert (prepare_stop(second, "--leave"), second.ended()) == (0, 0)
        assert not (second.data / "cluster").exists()
        assert prepare_stop(second) == 0, "a node that does not run may stop"

        shutil.copytree(tmp_path / "identity", second.data / "cluster")  # as if it was killed before it heard of it
        second.start()
        assert second.ended() == 0
        second.start()  # its connections need the new authority at both ends
        until(lambda: fetch(http, "/safez")[0] == 200)
    finally:
        second.kill()
        first.kill()
