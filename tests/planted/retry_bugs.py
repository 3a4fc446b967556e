"""Sessions for the reference node as a learner might add them, and mistakes for the stage raft-retries."""

from typing import NamedTuple

from tests.planted.snapshot_bugs import WITH_SNAPSHOTS

_ONCE = """    def once(self, request):
        if "session" not in request:
            return self.execute(request)
        if ticket(request) not in self.values:
            self.values[ticket(request)] = self.execute(request)
        return self.values[ticket(request)]

    def execute("""
_TICKET = """def ticket(request):
    return f"answer {request.get('session')} {request.get('seq')}"


def error("""
_KNOWN = """if ticket(request) in self.values:
            return self.answer(client, request, self.values[ticket(request)])
        if self.role != "leader":
            self.answer("""

WITH_SESSIONS = {
    "    def execute(": _ONCE,
    "def error(": _TICKET,
    'if self.role != "leader":\n            self.answer(': _KNOWN,
    'self.execute(entry["request"])': 'self.once(entry["request"])',
}
"""Another design than the full node's: all answers are kept among the values, and any node gives them at once."""

RIGHT = {
    "full": ("full", {}),
    "reference with sessions": ("reference", WITH_SESSIONS),
    "reference with sessions and snapshots": ("reference", WITH_SNAPSHOTS | WITH_SESSIONS),
}


class RetryMistake(NamedTuple):
    """The stage must fail this node of the course, with a reason in which `caught_by` is found."""

    node: str
    caught_by: str
    edits: dict[str, str]


_FIRST_STEP = ".*Keep each session's highest seq"
_STORE = 'self.sessions[name] = {"seq": seq, "answer": self.execute(request)}'
MISTAKES = {
    "no table": RetryMistake("reference", "refused cas.*was accepted" + _FIRST_STEP, {}),
    "the answer of a retry is computed anew": RetryMistake(
        "full",
        "refused cas.*was accepted" + _FIRST_STEP,
        {
            _STORE: _STORE + "\n        else:\n"
            "            values = dict(self.values)\n"
            "            answer, self.values = self.execute(request), values\n"
            "            return answer"
        },
    ),
    "every retry is accepted": RetryMistake(
        "full",
        "accepted cas.*was refused" + _FIRST_STEP,
        {_STORE: _STORE + '\n        else:\n            return {"type": request["type"] + "_ok"}'},
    ),
    "a late copy is executed": RetryMistake(
        "full",
        "returned 1 instead of 2 after a late copy" + _FIRST_STEP,
        {'seq > self.sessions[name]["seq"]': 'seq != self.sessions[name]["seq"]'},
    ),
    "only a new request is looked up": RetryMistake(
        "reference",
        "refused cas.*when you apply",
        WITH_SESSIONS | {"if ticket(request) not in self.values:": "if True:"},
    ),
    "only the leader has the table": RetryMistake(
        "full",
        "also a follower",
        {'if "session" not in request:': 'if "session" not in request or self.role != "leader":'},
    ),
    "a restart loses the table": RetryMistake(
        "full",
        "A restart must restore",
        {"node.start()": "node.start(), node.apply(), node.sessions.clear()"},
    ),
    "the table is not in the snapshot": RetryMistake(
        "full",
        "from a snapshot|A snapshot holds",
        {'["sessions"] = dict(self.sessions)': '["sessions"] = {}'},
    ),
    "the table is not in a rare snapshot": RetryMistake(
        "reference",
        "A snapshot holds",
        WITH_SNAPSHOTS
        | WITH_SESSIONS
        | {
            "self.values = dict(values)": "self.values = dict(values) | {k: v for k, v in self.values.items() if 'a' in k}",
            '["term"], node.values]': '["term"], {k: v for k, v in node.values.items() if "a" not in k}]',
        },
    ),
    "a follower keeps its own table": RetryMistake(
        "full",
        "replaces the table",
        {'= body["snapshot"], index': '= body["snapshot"] | {"sessions": self.sessions}, index'},
    ),
}
