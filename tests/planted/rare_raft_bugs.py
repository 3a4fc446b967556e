"""Mistakes in the reference Raft that need a rare fault, and correct variants of it. Each is a table for `edited`."""

SKIPS_A_TERM = {
    '            self.send(peer, reply | {"ok": False,': """\
            if prev <= self.last:
                prev = [entry["term"] for entry in self.log].index(self.log[prev]["term"])
            self.send(peer, reply | {"ok": False,""",
}
"""Correct: a refusal skips all entries of the conflicting term (Raft §5.3)."""

LEASE = {
    "        self.status: Body = {}\n": """\
        self.status: Body = {}
        self.heard_at, self.confirmed = clock.now(), {}
""",
    '            self.see_term(body["term"])\n': """\
            is_bound = self.role == "leader" or clock.now() < self.heard_at + ELECTION_S
            if body["type"] == "vote_request" and is_bound:
                return
            self.see_term(body["term"])
""",
    'self.role, self.leader = "follower", peer': 'self.role, self.leader, self.heard_at = "follower", peer, clock.now()',
    '"type": "append_request",': '"type": "append_request", "sent": clock.now(),',
    '"type": "append_reply",': '"type": "append_reply", "sent": body["sent"],',
    '        if body["ok"]:\n': '        if body["ok"]:\n            self.confirmed[peer] = body["sent"]\n',
    "        self.save_entry(self.last + 1,": """\
        bound = sum(clock.now() < sent + 0.95 * ELECTION_S for sent in self.confirmed.values())
        has_lease = bound + 1 >= self.majority and self.log[self.commit]["term"] == self.term
        if request["type"] == "read" and has_lease:
            self.answer(client, request, self.execute(request))
            return
        self.save_entry(self.last + 1,""",
}
"""A leader serves reads alone under a lease (thesis §6.4.1). This is correct only if clocks hardly drift."""

_BEYOND = {'min(body["commit"], matched)': 'min(body["commit"], self.last)'}
MISTAKES = {
    "commit-beyond-match": _BEYOND,
    "commit-beyond-match-with-skips": _BEYOND | SKIPS_A_TERM,
    "sync-covers-later-records": {'self.synced = body["last"]': "self.synced = self.stored"},
    "recovery-keeps-cut-entries": {
        'self.log[record["index"] :]': 'self.log[record["index"] : record["index"] + 1]',
    },
    "rewrite-in-two-operations": {
        "        self.log[index:] = [entry]\n": """\
        if index <= self.last:
            kept = [{"index": at, "entry": self.log[at]} for at in range(1, index)]
            kept += [{"term": self.term, "vote": self.vote}] * (self.stored - len(kept))
            emit(self.name, "wal", {"type": "truncate", "from": 1})
            emit(self.name, "wal", {"type": "append", "entries": kept})
        self.log[index:] = [entry]
""",
    },
}
