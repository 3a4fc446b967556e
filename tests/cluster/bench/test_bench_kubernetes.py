"""The parts of `bench kubernetes` that need no process. tests/cluster/services/etcd/test_kubernetes.py has the others."""

import contextlib
import io
import json

import pytest

from cluster.bench.kubernetes.traffic import Traffic, Write, flaws
from cluster.common.exits import Exit
from dashboard.cli.main import main

A, B, C, D = (Write(revision, name) for revision, name in enumerate("abcd", 2))


@pytest.mark.parametrize(
    ("seen", "stored", "wrong"),
    [
        ([A, C], [A, C], []),
        ([A, B, C], [A, B, C, D], []),  # B and D timed out, and D was applied after the watch ended
        ([A, C], [A], ["acknowledged, and not stored", "seen by the watch, and not stored"]),
        ([A], [A, C], ["stored, and not seen by the watch"]),
        ([A, C], [A, B, C], ["stored, and not seen by the watch"]),
        ([A, B, C], [A, C], ["seen by the watch, and not stored"]),
        ([C, A], [A, C], ["seen twice or out of order"]),
        ([A, A, C], [A, C], ["seen twice or out of order"]),
    ],
)
def test_every_kind_of_loss_is_a_flaw(seen, stored, wrong):
    found = flaws([A, C], seen, stored)
    assert [text.partition(", first")[0] for text in found] == [f"1 {text}" for text in wrong]


class RebuiltServer:
    """Sends the event of A, and then refuses to resume there. It has B only in its list. It takes no writes."""

    def __init__(self):
        self.lists = iter([(1, []), (B.revision, [B, A])])

    def connect(self):
        return contextlib.closing(io.BytesIO())

    def send(self, _link, path, body=None):
        def document(write):
            return {"metadata": {"resourceVersion": str(write.revision), "name": write.name}}

        if body:
            raise ConnectionResetError
        if "watch=1" not in path:
            revision, writes = next(self.lists)
            lines = [{**document(Write(revision, "")), "items": list(map(document, writes))}]
        else:
            lines = {
                1: [{"type": "ADDED", "object": document(A)}],
                A.revision: [{"type": "ERROR", "object": {"code": 410}}],
                B.revision: [{"type": "ADDED", "object": document(C)}],
            }.get(int(path.rpartition("=")[2]), [])
        response = io.BytesIO("\n".join(map(json.dumps, lines)).encode())
        response.status = 200
        return response


def test_after_410_gone_a_list_fills_the_gap_and_the_watch_goes_on():
    with Traffic(RebuiltServer(), 1) as traffic:
        traffic.acknowledged.append(C)
        traffic.finish()
    assert (traffic.seen, traffic.relisted) == ([A, B, C], [B])


def test_without_kube_apiserver_the_bench_says_how_to_install_it(tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert main(["bench", "kubernetes", "--data", str(tmp_path)]) == Exit.UNFIT
    assert "kubernetes-server" in capfd.readouterr().err
