"""The life of a release under writers: no acknowledged commit is lost, and no writer stands for five seconds.

    python -m tests.e2e.kubernetes FOLDER [--steps grow shrink] [--processes 2]

The folder must be new. Afterwards it has the output of the control plane and of each pod.
"""

from __future__ import annotations

import argparse
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from shardforge import __version__
from tests.e2e.client import Client, longest_pause
from tests.e2e.commands import command
from tests.e2e.kubernetes.container import GIVEN_UP, Container
from tests.e2e.kubernetes.control_plane import Object, control_plane, isolate, require_programs
from tests.e2e.kubernetes.kubelet import kubelet
from tests.e2e.kubernetes.release import CHART, NAME, Release, writing
from tests.golden.releases import PREVIOUS_RELEASE
from tests.paths import ROOT

SSL_REQUEST = (8).to_bytes(4) + (80877103).to_bytes(4)
STAND_SECONDS_MAX = 5.0
DOWN_SECONDS = 20.0
"""How long a pod stays down during the update. A pod without the hook would have stopped well before."""
HUNG_SECONDS_MAX = 180.0
PROMPT_SECONDS_MAX = 45.0
"""For a pod that waits for nothing. This is less than any of the hook's own limits."""
VALUES: Object = {
    "certsSecret": "tls",
    "zones": {"locality": True},
    "env": {"SHARDFORGE_RAFT_MAX_LOG_ENTRIES": 1_000_000, "SHARDFORGE_SHARDING_INITIAL_SHARD_COUNT": 4},
    "backup": {"destination": "/backups/shop", "every": "30s", "keySecret": "backup-key", "credentialsSecret": "store"},
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
}


def update(release: Release) -> None:
    """The pods are updated while the first one is down. The others run on until it is back."""
    first, *others = (release.kubelet.pods[f"{NAME}-{number}"].container for number in range(3))
    first.broken = True
    first.kill()
    release.wait("the first pod is not ready", lambda: not first.ready)
    release.apply(podAnnotations={"example.com/revision": "2"})
    end = time.monotonic() + DOWN_SECONDS
    while time.monotonic() < end:
        assert all(other.runs and other.starts == 1 for other in others), "the update has taken a second node down"
        time.sleep(0.1)
    assert any(other.deleted.is_set() for other in others), "no pod was deleted, so no hook has held one back"
    first.broken = False


def freeze(release: Release, container: Container) -> None:
    """Make a node hang. The first pod must commit meanwhile."""
    starts, began = container.starts, time.monotonic()
    container.freeze()
    release.commit_at(f"{NAME}-0")
    print(f"  another node has committed after {time.monotonic() - began:.1f} s")
    assert (container.runs, container.starts) == (True, starts), "the others have waited for the node that hangs"


def hang(release: Release) -> None:
    """A node hangs, and its liveness probe has it started again."""
    container = release.kubelet.pods[f"{NAME}-1"].container
    starts = container.starts
    freeze(release, container)
    release.wait("the node is started again", lambda: container.starts > starts, HUNG_SECONDS_MAX)
    assert GIVEN_UP in container.complaints
    container.complaints.clear()


def hang_deleted(release: Release) -> None:
    """A node hangs, and its pod is deleted, so that no probe looks after it."""
    old = release.kubelet.pods[f"{NAME}-2"]
    freeze(release, old.container)
    release.delete(f"{NAME}-2")
    release.wait("the pod ends", lambda: not old.thread.is_alive(), HUNG_SECONDS_MAX)


def empty(release: Release) -> None:
    """A pod gets an empty volume, and another one is evicted as soon as the budget allows it."""
    emptied, evicted = f"{NAME}-1", f"{NAME}-2"
    before = {node["id"] for node in release.status()["nodes"]}
    old = release.kubelet.pods[emptied]
    release.plane.ask("DELETE", f"{release.kubelet.path}/persistentvolumeclaims/data-{emptied}")
    release.delete(emptied)
    release.wait("the pod is made again", lambda: release.kubelet.pods.get(emptied, old) is not old)
    release.wait("the budget lets another pod go", lambda: release.evict(evicted))
    status = release.status()
    newcomers = {node["id"] for node in status["nodes"]} - before
    assert all(newcomers & set(shard["voters"]) for shard in status["shards"]), "the pod was ready without its data"


def grow(release: Release) -> None:
    """The cluster grows to five pods."""
    release.apply(replicas=5)


def shrink(release: Release) -> None:
    """The cluster shrinks to three pods."""
    release.apply(replicas=3)


def regrow(release: Release) -> None:
    """The cluster grows again, on the volumes of the nodes that have left."""
    claims = {
        claim["metadata"]["name"] for claim in release.plane.items(f"{release.kubelet.path}/persistentvolumeclaims")
    }
    assert {f"data-{NAME}-3", f"data-{NAME}-4"} <= claims
    release.apply(replicas=5)


def renew(release: Release) -> None:
    """Every node shows a renewed certificate, without a restart."""
    containers = [pod.container for pod in release.kubelet.pods.values()]
    starts = [container.starts for container in containers]
    renewed = release.renew_certificate()
    release.wait("all show it", lambda: all(shown_certificate(one.address) in renewed for one in containers))
    assert [container.starts for container in containers] == starts


def shown_certificate(address: str) -> str:
    """The certificate that a client of PostgreSQL's protocol is shown."""
    with socket.create_connection((address, 5432), timeout=30) as plain:
        plain.sendall(SSL_REQUEST)
        assert plain.recv(1) == b"S"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(plain) as secure:
            return ssl.DER_cert_to_PEM_cert(secure.getpeercert(binary_form=True) or b"")


def backup(release: Release) -> None:
    """The cluster has made backups, which the key of the Secret opens."""
    words = ["backup", "verify", release.kubelet.volume("backups") / "shop"]
    release.wait("a backup is whole", lambda: command(*words, "--key-file", release.backup_key).returncode == 0)
    assert command(*words).returncode != 0, "the backups are not encrypted"


STEPS: list[Callable[[Release], None]] = [update, hang, hang_deleted, empty, grow, shrink, regrow, renew, backup]


def upgrade(release: Release) -> None:
    """The chart of the last release is upgraded, and then its image, whose name tells no release."""
    release.apply()
    release.settle()
    release.apply(image=f"shardforge:{__version__}")


def unpack_previous_release(folder: Path) -> None:
    """Take its source, Dockerfile and chart from the repository's history."""
    words = ["git", "archive", PREVIOUS_RELEASE, "src", "deploy"]
    archive = subprocess.run(words, cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


def have_written(writers: list[Client], moment: float) -> bool:
    """Whether each has had an acknowledgement since then."""
    return all(writer.has_succeeded(moment) for writer in writers)


def let_go(release: Release) -> None:
    """The operator ends the wait of a pod in a cluster without a majority, and then scales the release to zero."""
    release.apply(replicas=3)
    release.settle()
    *down, last = (release.kubelet.pods[f"{NAME}-{number}"] for number in range(3))
    for pod in down:
        pod.container.broken = True
        pod.container.kill()
    release.delete(f"{NAME}-2")
    last.thread.join(DOWN_SECONDS / 2)
    assert last.container.runs, "the pod has not waited"
    annotations = {"shardforge/stop-now": last.manifest["metadata"]["uid"]}
    release.plane.ask("PATCH", release.statefulset, {"metadata": {"annotations": annotations}})
    release.wait("the pod ends", lambda: not last.thread.is_alive(), PROMPT_SECONDS_MAX)
    for pod in down:
        pod.container.broken = False
    release.settle()
    release.apply(replicas=0)
    release.wait("all pods stop", lambda: not release.kubelet.pods, PROMPT_SECONDS_MAX)
    release.apply(replicas=3)


def live(release: Release, steps: list[Callable[[Release], None]], *, outage: bool = False) -> None:
    """Take the steps under writers, then `let_go` if an `outage` is wanted, and uninstall the release."""
    release.settle()
    print("The chart is installed.")
    pauses = []
    with writing(release) as writers:
        for step in steps:
            print(step.__doc__)
            began = time.monotonic()
            step(release)
            release.settle()
            ended = time.monotonic()
            release.wait("all writers go on", partial(have_written, writers, ended))
            pause = max(longest_pause(writer.successes, began) for writer in writers)
            if step not in (hang, hang_deleted):  # a session at a node that hangs stands until that is killed
                pauses.append(pause)
            print(f"  it took {ended - began:.0f} s, and a writer stood for at most {pause:.1f} s")
    print(f"All {sum(len(writer.successes) for writer in writers)} acknowledged commits are there.")
    if outage:
        print(let_go.__doc__)
        let_go(release)
        release.settle()
    release.helm("uninstall", NAME)
    release.wait("all pods stop", lambda: not release.kubelet.pods, PROMPT_SECONDS_MAX)
    print("The chart is uninstalled.")
    assert not release.kubelet.complaints, release.kubelet.complaints
    assert max(pauses, default=0.0) < STAND_SECONDS_MAX, f"a writer stood for {max(pauses):.1f} s"


def main() -> None:
    """Run from the command line."""
    names = [step.__name__ for step in [*STEPS, let_go, upgrade]]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--steps", nargs="+", choices=names, default=names)
    parser.add_argument("--processes", type=int, default=1, help="of each pod")
    options = parser.parse_args()
    require_programs()
    isolate()
    steps = [step for step in STEPS if step.__name__ in options.steps]
    outage = let_go.__name__ in options.steps
    folder = options.folder.resolve()
    folder.mkdir(parents=True)
    with control_plane(folder / "control-plane") as plane:
        if steps or outage:
            plane.add_namespace("shop", "restricted")
            with kubelet(plane, "shop", folder / "shop") as stand_in:
                release = Release(plane, stand_in, folder / "shop", cert_manager=True)
                release.apply(**VALUES, processes=options.processes)
                live(release, steps, outage=outage)
        if "upgrade" in options.steps:
            plane.add_namespace("previous", "restricted")
            with kubelet(plane, "previous", old := folder / "previous") as stand_in:
                unpack_previous_release(old)
                stand_in.checkouts["shardforge:previous"] = old
                release = Release(plane, stand_in, old, cert_manager=False)
                chart = old / CHART.relative_to(ROOT)
                release.apply(chart, image="shardforge:previous", certsSecret="tls", processes=options.processes)
                live(release, [upgrade])


if __name__ == "__main__":
    main()
