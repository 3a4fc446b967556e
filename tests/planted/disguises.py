"""Makes a node of the course look like a stranger's: it sends no status, and its messages have other names.

Only the messages between nodes change. They are translated when they leave and when they arrive, so the
node's code, and any mistake planted in it, stay as they are.
"""

from pathlib import Path

STYLES = {
    "silent": {},
    # As Go's encoding/json writes the structs of Figure 2, in an envelope.
    "pascal": {
        "types": {
            "vote_request": "RequestVote", "vote": "RequestVote", "vote_reply": "RequestVoteReply",
            "pre_vote": "PreVote", "pre_vote_reply": "PreVoteReply",
            "append_request": "AppendEntries", "append": "AppendEntries", "append_reply": "AppendEntriesReply",
            "accepted": "AppendEntriesAccepted", "rejected": "AppendEntriesRejected",
            "heartbeat": "Heartbeat", "heartbeat_reply": "HeartbeatResponse", "snapshot": "InstallSnapshot",
            "read_index": "ReadIndex", "read_index_reply": "ReadIndexResponse", "newer_term": "StaleTerm",
        },
        "fields": {
            "term": "Term", "last_index": "LastLogIndex", "last_term": "LastLogTerm", "ok": "Success",
            "prev_index": "PrevLogIndex", "prev_term": "PrevLogTerm", "entries": "Entries",
            "commit": "LeaderCommit", "index": "MatchIndex", "hint": "ConflictIndex", "round": "Round",
            "read": "ReadID", "snapshot": "Snapshot",
        },
        "within": "Args",
    },
    # As with an RPC library: a reply has no type, only `in_reply_to`.
    "kebab": {
        "types": {
            "vote_request": "request-vote", "vote": "request-vote", "pre_vote": "request-pre-vote",
            "append_request": "replicate-log", "append": "replicate-log", "heartbeat": "keep-alive",
            "snapshot": "install-snapshot", "read_index": "read-index", "read_index_reply": "read-index-ok",
        },
        "fields": {
            "term": "epoch", "last_index": "last-offset", "last_term": "last-epoch", "ok": "accepted?",
            "prev_index": "previous-offset", "prev_term": "previous-epoch", "entries": "records",
            "commit": "committed-offset", "index": "offset", "hint": "retry-from",
        },
    },
}  # fmt: skip
"""A type that `types` lacks becomes a reply without a type. `within` is the field that holds all others."""

_MAIN = 'if __name__ == "__main__":'
_WITHOUT_STATUS = "Node.report = lambda self: None\n"
_TRANSLATION = """
REPLIES = ("vote_reply", "pre_vote_reply", "append_reply", "accepted", "rejected", "heartbeat_reply", "newer_term")
TYPES, FIELDS, WITHIN = STYLE["types"], STYLE["fields"], STYLE.get("within")
OWN_TYPES = {new: old for old, new in TYPES.items() if hasattr(Node, f"on_{old}") or old in REPLIES}
OWN_FIELDS = {new: old for old, new in FIELDS.items()}
HAS_IDS = "vote_reply" not in TYPES
ids = {"sent": 0, "asked": None}


def emit(src, dest, body, emit=emit):
    if dest[0] == "n":
        kind, asked = body["type"], body.get("asked")
        fields = {FIELDS.get(name, name): value for name, value in body.items() if name not in ("type", "asked")}
        body = {WITHIN: fields} if WITHIN else fields
        if kind not in TYPES:
            body |= {"in_reply_to": asked, "handler": REPLIES.index(kind)}
        elif HAS_IDS:
            ids["sent"] += 1
            body = {"type": TYPES[kind], "msg_id": ids["sent"], **body}
        else:
            body = {"type": TYPES[kind], **body}
    emit(src, dest, body)


def receive(self, src, body, receive=Node.receive):
    if src in self.peers:
        ids["asked"] = body.get("msg_id")
        kind = OWN_TYPES[body["type"]] if "type" in body else REPLIES[body["handler"]]
        fields = body[WITHIN] if WITHIN else body
        body = {OWN_FIELDS.get(name, name): value for name, value in fields.items()} | {"type": kind}
    receive(self, src, body)


def queue_message(self, dest, body, send=getattr(Node, "reply", Node.send)):
    send(self, dest, body | {"asked": ids["asked"]} if dest in self.peers else body)


def begin(self, name, names, begin=Node.__init__):
    ids.update(sent=0, asked=None)
    begin(self, name, names)


Node.receive, Node.__init__ = receive, begin
setattr(Node, "reply" if hasattr(Node, "reply") else "send", queue_message)
"""


def disguised(source: str, style: str) -> str:
    """Return the source of the reference Raft or the full Raft, or of a mutant of one, in one of `STYLES`."""
    assert source.count(_MAIN) == 1
    translation = f"STYLE = {STYLES[style]!r}\n{_TRANSLATION}" if STYLES[style] else ""
    source = source.replace('if body["type"] == "init"', 'if body.get("type") == "init"')
    source = source.replace(', "changes_members": True', "")  # that offer needs a status
    return source.replace(_MAIN, f"{_WITHOUT_STATUS}{translation}\n{_MAIN}")


def disguise(program: Path, style: str) -> Path:
    """Rewrite the file of such a node, as `own_raft_bugs.edited` returns it."""
    program.write_text(disguised(program.read_text(encoding="utf-8"), style), encoding="utf-8")
    return program
