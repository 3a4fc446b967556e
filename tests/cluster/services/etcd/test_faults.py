"""Which calls the faults of etcd's requests hit."""

import asyncio
from types import SimpleNamespace

import pytest

from cluster.common.files.requests import RequestWriter
from cluster.external.proxy.client_rules import ClientRule, Tally
from cluster.external.proxy.faults import PortFaults
from cluster.services.common.late_writes import LateWrites
from cluster.services.etcd.calls import Call, Calls
from cluster.services.etcd.faults import apply_faults
from cluster.services.etcd.messages import CallError
from cluster.services.etcd.protos import ELECTION, HEALTH


def test_a_fault_of_etcds_watch_spares_the_watch_of_the_health_service(tmp_path):
    async def answer(*_):
        return "answered"

    faults, record = PortFaults(tmp_path, 1), RequestWriter(tmp_path, 1)
    listener, watches = SimpleNamespace(faults=faults), SimpleNamespace(open=list)
    around = apply_faults(listener, record, LateWrites(faults), watches, None)
    calls = Calls(SimpleNamespace(is_learner=False), strict=False, around=around)
    for service in (HEALTH, ELECTION):
        calls.add(service, SimpleNamespace(Watch=answer, Observe=answer))
    Tally(tmp_path, 1).create()
    fields = {"requests": ("Watch", "Observe"), "error": "ErrNoLeader", "times": 1}
    faults.replace([ClientRule(fault=1, effect="fail", nodes=(1,), **fields)])

    def run(path):
        return asyncio.run(calls.run(Call(calls.methods[path], None)))

    assert run("/grpc.health.v1.Health/Watch") == "answered"
    with pytest.raises(CallError, match="no leader"):
        run("/v3electionpb.Election/Observe")
