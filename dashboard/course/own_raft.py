"""The programs of the track "Write your own Raft": the reference node, and the skeleton made from it.

The skeleton is the reference node without the bodies of Raft's methods, so the two cannot drift apart.
`copy` also writes the examples of other lessons.
"""

import ast
import re
import textwrap
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import SCRIPT, SOURCE

REFERENCE: Final = Path(__file__).with_name("reference_raft.py")
FULL: Final = REFERENCE.with_name("full_raft.py")
"""A larger node, with snapshots, sessions, pre-vote and ReadIndex."""
EXAMPLES: Final = {
    "quorums": REFERENCE.with_name("quorum_node.py"),
    "read-write": REFERENCE.with_name("read_write.py"),
    "gossip": REFERENCE.with_name("gossip_node.py"),
}
"""Two nodes without Raft, and a workload for the first."""
FILES: Final = {
    "skeleton": "my_raft.py",
    "skeleton-js": "my_raft.mjs",
    "skeleton-go": "my_raft.go",
    "reference": REFERENCE.name,
    "full": FULL.name,
    **{name: path.name for name, path in EXAMPLES.items()},
}
_SOLUTIONS: Final = {"reference": REFERENCE, "full": FULL}
_SOURCES: Final = (
    _SOLUTIONS
    | EXAMPLES
    | {
        "skeleton-js": REFERENCE.with_name("skeleton.mjs"),
        "skeleton-go": REFERENCE.with_name("skeleton.go"),
    }
)
_SKELETON_DOC: Final = '''"""Your Raft node. It serves a key-value store (the workload lin-kv).

Write the empty methods stage by stage, with Figure 2 of the Raft paper beside you. You choose the
fields of the messages between nodes, but each needs a "type" and a "term". Test a stage with:

    raftdeck test raft-election --bin ./my_raft.py

The later stages are raft-replication, raft-partitions, raft-persistence and raft-power-cuts.
`raftdeck lesson own-raft` explains them. Stage 1 also needs heartbeats: the messages of
send_entries and on_append_request, still without entries.

Take the time from clock.now(), and keep all state in the Node. Then the simulator can search for
rare bugs, and repeat each one:

    raftdeck sim run --bin ./my_raft.py
"""'''
_GIVEN: Final = {
    "reset_election_timer": "self.deadline = clock.now() + ELECTION_S",
    "on_timeout": "self.reset_election_timer()",
    "save_vote": "self.term, self.vote = term, vote",
    "save_entry": "self.log[index:] = [entry]",
    "send": "emit(self.name, dest, body)",
}
"""The bodies that the skeleton has in place of the solution. All others are empty."""


def methods(source: str) -> dict[str, ast.FunctionDef]:
    """Return the methods that the learner writes, by name: those between the first and the last `# ----` heading.

    In a node's source, such a comment begins each section. The last one begins the code that is not Raft.
    """
    heading_lines = [
        number for number, line in enumerate(source.splitlines(), 1) if re.match(r" +# ---- ", line)
    ]
    return {
        node.name: node
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef) and heading_lines[0] < node.lineno < heading_lines[-1]
    }


def skeleton() -> str:
    """Return the reference node's source with a new module docstring, and with stubs for the learner's methods."""
    source = REFERENCE.read_text(encoding="utf-8")
    lines = source.splitlines()
    # From the last method to the first, so that the line numbers of the others stay valid.
    for name, method in reversed(methods(source).items()):
        stub = [" " * 8 + _GIVEN[name]] if name in _GIVEN else []
        docstring_end = method.body[0].end_lineno
        lines[docstring_end : method.end_lineno] = stub
    # The first string in triple quotes is the module docstring.
    return re.sub(r'(?s)""".*?"""', _SKELETON_DOC, "\n".join(lines), count=1) + "\n"


def excerpt(name: str, node: str = "reference") -> list[str]:
    """Return the lines of one method of the reference node, or of the full one. Raises `UsageError`."""
    source = _SOLUTIONS[node].read_text(encoding="utf-8")
    known = methods(source)
    if name not in known:
        raise UsageError(f"the {node} node has no method {name!r}; it has: {', '.join(known)}")
    lines = source.splitlines()[known[name].lineno - 1 : known[name].end_lineno]
    return textwrap.dedent("\n".join(lines)).splitlines()


def copy(which: str, directory: Path) -> Path:
    """Write the example `which`, a key of `FILES`, into a directory for the learner, and return its path.

    It never replaces a file. Raises `CommandError`.
    """
    path = directory / FILES[which]
    source = skeleton() if which == "skeleton" else _SOURCES[which].read_text(encoding="utf-8")
    write_output(path, SCRIPT if source.startswith("#!") else SOURCE, source)
    return path
