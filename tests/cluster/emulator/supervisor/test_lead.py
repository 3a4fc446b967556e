"""When `node lead` repeats its request. tests/cluster/emulator/faults/test_faults.py has it with real nodes."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.operations import Operations

GROUPS = 20
ROUNDS = 3


def with_groups(part):
    groups = tuple(replace(part.group(0), group=number) for number in range(GROUPS))
    return replace(part, snapshot=replace(part.snapshot, groups=groups))


@pytest.mark.parametrize(
    ("transfer", "state", "requests"),
    [(0, "running", ROUNDS), (2, "running", 1), (0, "frozen", 0)],
    ids=["given up", "still running", "the target is frozen"],
)
def test_a_transfer_is_repeated_only_if_it_has_ended_and_can_succeed(
    make_frame, make_node, monkeypatch, tmp_path, *, transfer, state, requests
):
    parts = make_node(1, role="leader", transfer=transfer), make_node(2, state)
    frame = make_frame(*map(with_groups, parts), groups=GROUPS)
    asked, checked, healthy = [], [], ClusterFrame.healthy
    monkeypatch.setattr(ClusterFrame, "healthy", lambda *x: checked.append(x) or healthy(*x))

    def fresh_frame():
        yield from ()
        return frame

    supervisor = SimpleNamespace(
        spec=ClusterSpec("deck", tmp_path, election_ms_max=60_000),
        fresh_frame=fresh_frame,
        asked=lambda *request: asked.append(request) or (),
    )
    operation = Operations.lead(supervisor, 2)
    for _ in range(ROUNDS):
        next(operation)
    assert asked == [(1, "transfer", {"to": 2})] * requests
    assert len(checked) < ROUNDS  # a check of each group would stall the supervisor
