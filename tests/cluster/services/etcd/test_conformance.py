"""The same commands of etcdctl go to the pinned etcd and to raftdeck. Every field of every answer is compared."""

import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.bench.peers.side import PeerSide, Product
from cluster.bench.peers.speed import require_etcd
from node.config import ENGINES

pytestmark = [
    pytest.mark.process,
    pytest.mark.needs("etcdctl"),
]
SCRIPT = [
    x for x in Path(__file__).with_name("etcdctl.txt").read_text().splitlines() if x[0] != "#"
]
DIFFERENCES = {
    r"\.(cluster_id|member_id|leader)$|members\.\d\.(ID|name)$": "each cluster has its own ids; ours are node numbers",
    r"\.(raft_term|raftTerm|raftIndex|raftAppliedIndex)$": "elections and sessions make other logs",
    r"\.[Ee]ndpoint$|URLs\.0$": "the addresses differ",
    r"^endpoint health.*\.took$|^lease timetolive LEASE --keys.*\.ttl$": "a measured time",
    r"\.dbSize(InUse)?$": "ours is the size of the keys and values, not of a file",
    r"\.HashKV\.hash$": "ours covers the keys at one revision, not the history",
    r"\.Status\.version$": "ours always says 3.5.13",
}
"""Fields that may differ, as "COMMAND: .PATH", with the reason."""


class Side:
    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = endpoints
        self.lease = 0

    def run(self, line: str, turn: int) -> dict[str, object]:
        words, _, given = line.replace("LEASE", f"{self.lease:x}").partition(" <<< ")
        tool = [str(require_etcd().with_name("etcdctl")), f"--endpoints={self.endpoints[turn % 3]}", "-w", "json", "--command-timeout=30s"]  # fmt: skip
        subprocess.run(
            [*tool, "get", "so that this member is up to date"], capture_output=True, check=True
        )
        with subprocess.Popen(
            [*tool, *shlex.split(words)], stdin=-1, stdout=-1, stderr=-1, text=True
        ) as ctl:
            assert ctl.stdout is not None
            first = ctl.stdout.readline() if words.startswith("watch") else ""
            if '"Canceled":false' in first:
                ctl.kill()
            out, errors = ctl.communicate(given.replace("|", "\n"))
        out = re.sub(r"127.0.0.1:\d+]", "", first + out)
        answer = json.loads(out) if out.startswith(("{", "[")) else out
        if words.startswith("lease grant") and isinstance(answer, dict):
            self.lease = answer["ID"]
        said = [x for x in errors.splitlines() if not x.startswith("{")]
        return dict(
            self.fields({"exit": ctl.returncode, "errors": said, "out": answer}, f"{line}: ")
        )

    def fields(self, value, path):
        """The id of a lease is chosen by the cluster, and etcd lists its keys in any order."""
        if isinstance(value, list):
            value = dict(enumerate(sorted(value) if path.endswith(".keys") else value))
        if isinstance(value, dict) and (value or path.endswith(".out")):
            for name, inner in value.items():
                yield from self.fields(inner, f"{path}.{name}")
        else:
            yield (
                path,
                "LEASE"
                if value == self.lease and path.endswith((".lease", ".ID", ".id"))
                else value,
            )


@pytest.fixture(params=ENGINES)
def both(request, home, pinned_etcd):
    spec = ClusterSpec("same", home / "data", etcd=True, etcd_port=0, engine=request.param)
    with (
        LocalCluster.launch(spec) as cluster,
        PeerSide(Product(pinned_etcd), home / "etcd") as real,
    ):
        cluster.wait_ready(60)
        yield (
            [f"127.0.0.1:{port}" for port in real.ports],
            [*cluster.etcd_endpoints().values()],
        )


def kill_leader(cluster: LocalCluster) -> list[str]:
    """Return the addresses of the others, twice."""
    cluster.act("heal", "all")
    cluster.wait_for("healthy=all", 60)
    (dead,) = cluster.act("kill", "leader", for_ms=2_000).nodes
    return 2 * [address for node, address in cluster.etcd_endpoints().items() if node != dead]


@pytest.mark.parametrize("kill_every", [1_000, 15], ids=["calm", "dying leaders"])
@pytest.mark.long(30)
def test_etcdctl_gets_the_same_answers(both, kill_every):
    sides, compared, unexplained = [*map(Side, both)], 0, []
    for turn, line in enumerate(SCRIPT):
        if turn % kill_every == kill_every - 1:
            with LocalCluster.attach("same") as cluster:
                sides[1].endpoints = kill_leader(cluster)
        theirs, ours = (side.run(line, turn) for side in sides)
        for path in theirs | ours:
            compared += 1
            is_listed = path in ours and any(re.search(pattern, path) for pattern in DIFFERENCES)
            if theirs.get(path) != ours.get(path) and not is_listed:
                unexplained.append(f"{path}: etcd {theirs.get(path)!r}, ours {ours.get(path)!r}")
    print(f"{len(SCRIPT)} commands, {compared} fields", *unexplained, sep="\n")
    assert not unexplained
