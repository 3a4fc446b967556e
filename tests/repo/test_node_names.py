"""Code that can meet a user's program takes the name of a node from `cluster.common.names`."""

import re

import pytest

from tests.support.paths import ROOT

BUILT_NAME = re.compile(r"""(?<![\w\\/])n(\{|%[ds]|["'] \+)""")
"""An "n" before a number, unless it follows a slash in a path."""
OWN_NODES_ONLY = {
    "cluster": "bench/ client/dlog/ services/ kinds/program/host.py kinds/server/host/ external/maelstrom/ external/tracer/",
    "cluster/testing": "sim/ kinds/built_in/demo/ kinds/built_in/hosted_logs.py",
    "cluster/emulator/supervisor": "hosts/ inject/api_faults.py members.py children/gateways.py",
    "cluster/emulator/status": "ballots.py elections.py raft_messages.py",
    "dashboard": "course/",
    "dashboard/presenter/pages": "dlog/page.py map.py messages/followed_write.py",
    "dashboard/cli": "everyday/demo.py everyday/kv connect/endpoints.py streams/dlog.py repair/snapshot.py",
}
NAMES_OF_FILES = ("cluster/operate/bundle.py", "dashboard/cli/repair/wal.py")


@pytest.mark.long(1, core=True)
def test_no_text_builds_the_name_of_a_node_from_its_number():
    own = (f"{home}/{name}" for home, names in OWN_NODES_ONLY.items() for name in names.split())
    exempt = ("cluster/common/names.py", *own, *NAMES_OF_FILES)
    found = [
        f"{name}:{number}"
        for package in ("cluster", "dashboard")
        for path in (ROOT / package).rglob("*.py")
        if not (name := str(path.relative_to(ROOT))).startswith(exempt)
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if BUILT_NAME.search(line)
    ]
    assert found == [], "use frame.names(node) or spec.names(node); for a file, NUMBERED(node)"
