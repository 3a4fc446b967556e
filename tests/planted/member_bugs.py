"""Other right ways to change the members of the full Raft, and mistakes for the stage raft-members."""

from tests.planted.real_raft_bugs import BUGS

_AT_APPEND = "self.log.put(index, entry)\n        self.voters = self.voters_at(self.log.last)"
_AT_LOAD = 'self.snapshot["sessions"])\n        self.voters = self.voters_at(self.log.last)'

AT_COMMIT = {
    _AT_APPEND: "self.log.put(index, entry)",
    _AT_LOAD: 'self.snapshot["sessions"])\n        self.voters = self.voters_at(self.applied)',
    "entry = self.log.entry(self.applied)": "entry = self.log.entry(self.applied)\n"
    '            self.voters = entry.get("voters", self.voters)',
    "elif self.voters != self.voters_at(self.commit):": "elif self.voters != self.voters_at(self.log.last):",
    # The second change of a log must prove that the first one is committed, even after a power cut.
    "self.disk.note(self.hard_state())": "self.disk.store(self.hard_state())",
    "            emit(self.name, dest, body)": "            if dest in self.voters or self.role != 'leader':\n"
    "                emit(self.name, dest, body)",
}
"""As etcd does it: a change counts when it is applied, and the leader sends a removed node nothing more."""

JOINT = {
    "return 2 * len(nodes.intersection(self.voters)) > len(self.voters)": (
        "return all(2 * len(nodes.intersection(side)) > len(side) for side in self.sides())\n\n"
        "    def sides(self):\n"
        "        old = [name[1:] for name in self.voters if name[0] == '-']\n"
        "        return [[name for name in self.voters if name[0] != '-'], *[old] * bool(old)]"
    ),
    "reached([self.progress[voter].match for voter in self.voters])": (
        "min(reached([self.progress[x].match for x in side]) for side in self.sides())"
    ),
    "reached([self.progress[voter].round for voter in self.voters])": (
        "min(reached([self.progress[x].round for x in side]) for side in self.sides())"
    ),
    "return self.name not in self.voters and self.name not in self.voters_at(self.commit)": (
        "return {self.name, '-' + self.name}.isdisjoint(self.voters + self.voters_at(self.commit))"
    ),
    "elif self.voters != self.voters_at(self.commit):": (
        "elif self.voters != self.voters_at(self.commit) or len(self.sides()) > 1:"
    ),
    '"request": request, "voters": voters})': '"request": request, "voters": voters + ["-" + x for x in self.voters]})',
    "        self.serve_reads()\n": "        self.serve_reads()\n"
    "        if self.role == 'leader' and len(self.sides()) > 1 and self.voters == self.voters_at(self.commit):\n"
    "            self.propose({'voters': self.sides()[0]})\n",
    '"voters": self.voters}': '**dict(zip(("voters", "old_voters"), self.sides()))}',
}
"""Joint consensus. The outgoing voters stand in the same list, each with a minus."""

MISTAKES = {
    "no changes": ("removed.*error.*Append the request", {'"cas", *CHANGES)': '"cas")'}),
    "commits count all nodes": (
        "no writes succeeded.*among the voters",
        {".match for voter in self.voters]": ".match for voter in self.names]"},
    ),
    "votes count all nodes": (
        "no reads succeeded.*Count votes",
        {"intersection(self.voters)) > len(self.voters)": "intersection(self.names)) > len(self.names)",
         "if not self.is_majority(active | {self.name}):": "if not active:"},
    ),
    "a removed node's copy counts": (
        "without a majority.*only the replies of voters",
        {"reached([self.progress[voter].match for voter in self.voters])":
         "sorted(x.match for x in self.progress.values())[-(len(self.voters) // 2 + 1)]",
         "if not self.is_majority(active | {self.name}):": "if not active:"},
    ),
    "a restart forgets the voters": ("voters", {_AT_LOAD: 'self.snapshot["sessions"])'}),
    "a removed entry keeps its voters": ("the voters", BUGS["camunda-57393"].edits),
    "an installed snapshot keeps the old voters": ("the voters", BUGS["async-raft-133"].edits),
}  # fmt: skip
"""The stage must fail the full Raft with these edits, with a reason in which the pattern is found."""
