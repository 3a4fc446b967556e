"""Compares the clients' answers with the log that the cluster committed.

Theory of operation. `Replay` is a second, small state machine (written from the specification and
not from `node.kv`). It applies the committed batches, so it knows the real order of all operations. The
history is linearizable if this order explains every answer and respects real time. Because the order is
known, one pass is enough, without a search:

* Each answer must equal the replay's answer at the same revision.
* Let R be the highest revision that was acknowledged before an operation began. The revision of the operation
  must be at least R, and higher than R if it changed something. For a read that may be old, R is as old.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from cluster.client.types import GetResult
from cluster.testing.sim.checks.coverage import Mark
from cluster.testing.sim.checks.leases import LeaseTable
from node.kv import ids, model
from node.kv.commands import OutcomeCode, decode
from node.kv.outcomes import Outcome
from node.raft.types import Buffer

_NOTHING = -1


class OracleError(AssertionError):
    """A client got a reply that does not match the committed log."""


@dataclass(slots=True)
class Op:
    """One operation of one client. `writes`: key → value (None: delete). All values are different."""

    client: int
    kind: str
    group: int
    key: bytes
    writes: dict[bytes, bytes | None]
    expect: bytes | None = None
    invoked: int = 0
    floor: int = 0
    """The answer must have this revision or a later one: the highest of the group that was acknowledged
    before the invocation, or earlier by the age that the read allows.
    """
    linearizable: bool = True
    """Whether the operation promises to be linearizable."""
    completed: int = _NOTHING
    status: str = "open"
    """open, ok, refused (certainly not applied), unknown."""
    result: Outcome | GetResult | None = None
    names: dict[tuple[int, int], None] = field(default_factory=dict)
    """(session, sequence number) of the request. It changes if the session had expired."""

    @property
    def revision(self) -> int:
        """The revision in the reply."""
        assert self.result is not None
        return self.result.revision


Item = tuple[bytes, int, int, int]
"""Value, create revision, mod revision, version."""

Applied = tuple[int, bytes, Sequence[Outcome]]
"""A committed batch: entries, body, and the reply to each entry from the first node that applied it."""


@dataclass(slots=True)
class _Session:
    floor: int = 1
    answered: set[int] = field(default_factory=set)


class Replay:
    """The specification: keys, revisions, versions, and one application per (session, seq)."""

    def __init__(self) -> None:
        """Start empty."""
        self.revision = 0
        self.items: dict[bytes, Item] = {}
        self.past: dict[bytes, list[tuple[int, Item | None]]] = {}
        """Per key, (revision, item) of every change, oldest first."""
        self.leases = LeaseTable()
        self.lease_answers: dict[tuple[int, int], tuple[int, int, model.Why | None]] = {}
        """By session and sequence number: the revision, the lease and the refusal in the answer."""
        self._sessions: dict[int, _Session] = {}

    def advance(self, time_ms: int, at_ns: int) -> None:
        """Take the time of the next batch, and when it was first applied. Leases may expire."""
        for keys in self.leases.advance(time_ms, at_ns):
            self._change([(3, key, None, b"") for key in keys])

    def apply(self, base_index: int, count: int, body: Buffer) -> None:
        """Apply one batch body (`node.kv.commands`)."""
        data = bytes(body)
        start = 4 * count
        for position in range(count):
            end = start + int.from_bytes(data[4 * position : 4 * position + 4], "little")
            command = decode(data, start, end)
            assert command is not None, "clients of the simulator send well-formed entries"
            opcode, session_id, seq, acked_below = command[:4]
            if opcode == 1:
                self._sessions[ids.session_id(bytes(command[6]), base_index + position)] = (
                    _Session()
                )
            elif data[start] == 0 and data[start + 1] & 2:
                self.leases.renew_all()
            elif opcode == 6:
                self._sessions.pop(session_id, None)
            elif opcode and self._is_fresh(session_id, seq, acked_below):
                if opcode == 8:
                    self._request(bytes(command[6]), (session_id, seq), base_index + position)
                else:
                    parts = command[7] or (command,)
                    self._change([(part[0], part[4], part[5], bytes(part[6])) for part in parts])
            start = end

    def at(self, key: bytes, revision: int) -> Item | None:
        """Return the item of a key at a revision."""
        found = None
        for changed, item in self.past.get(key, ()):
            if changed > revision:
                break
            found = item
        return found

    def _request(self, packed: bytes, name: tuple[int, int], index: int) -> None:
        """Apply a request about a lease."""
        request, leases = model.unpack_write(packed), self.leases
        assert isinstance(request, model.Grant | model.Put | model.KeepAlive | model.Revoke)
        named, refused = 0, None
        if isinstance(request, model.Grant):
            named = ids.lease_id(*name, index)
            leases.grant(named, request.ttl_s, name)
        elif request.lease not in leases.living:
            refused = model.Why.LEASE_NOT_FOUND
            leases.marks[Mark.LEASE_GONE] += 1
        elif isinstance(request, model.Put):
            leases.attached[request.key] = request.lease
            self._change([(2, request.key, None, request.value)])
        elif isinstance(request, model.KeepAlive):
            named = request.lease
            leases.renew(named, name)
        else:
            self._change([(3, key, None, b"") for key in leases.revoke(request.lease)])
        self.lease_answers[name] = (self.revision, named, refused)

    def _is_fresh(self, session_id: int, seq: int, acked_below: int) -> bool:
        session = self._sessions.get(session_id)
        if session is None:
            return False
        session.floor = max(session.floor, acked_below)
        if seq < session.floor or seq in session.answered:
            return False
        session.answered.add(seq)
        return True

    def _change(self, parts: Sequence[tuple[int, bytes, bytes | None, bytes]]) -> None:
        """Apply the parts of one operation, all or none."""
        items = dict(self.items)
        revision = self.revision + 1
        changed: dict[bytes, Item | None] = {}
        for opcode, key, expect, value in parts:
            now = items.get(key)
            if opcode == 4 and (None if now is None else now[0]) != expect:
                return
            if opcode == 3:
                if now is not None:
                    del items[key]
                    changed[key] = None
                continue
            created, version = (now[1], now[3] + 1) if now else (revision, 1)
            items[key] = changed[key] = (value, created, revision, version)
        if changed:
            self.items, self.revision = items, revision
            for key, item in changed.items():
                self.past.setdefault(key, []).append((revision, item))


def check_replica(replay: Replay, revision: int, items: Sequence[tuple[bytes, Item]]) -> None:
    """Compare a replica's keys, versions included, with the replay of the committed log."""
    if revision != replay.revision or dict(items) != replay.items:
        raise OracleError(
            f"a replica at revision {revision} holds {dict(items)};"
            f" the committed log means revision {replay.revision}, {replay.items}"
        )


def check_history(history: Sequence[Op], replays: Sequence[Replay]) -> None:
    """Check every operation against the replay of its group."""
    for op in history:
        replay = replays[op.group]
        if op.status == "ok":
            _check_answer(op, replay)
        elif op.status == "refused":
            if any(name in replay.lease_answers for name in op.names):
                raise OracleError(f"{op}: refused for certain, and applied all the same")
            for key, value in op.writes.items():
                if value is not None and _revision_of(replay, key, value):
                    raise OracleError(f"{op}: refused for certain, and applied all the same")


def _check_answer(op: Op, replay: Replay) -> None:
    if op.revision < op.floor or op.revision > replay.revision:
        raise OracleError(f"{op}: answered at {op.revision}; {op.floor} was acknowledged before")
    if isinstance(op.result, GetResult):
        item = op.result.item
        shown = item and (item.value, item.create_revision, item.mod_revision, item.version)
        if shown != replay.at(op.key, op.revision):
            raise OracleError(
                f"{op}: at {op.revision} the key held {replay.at(op.key, op.revision)}"
            )
        return
    assert op.result is not None
    if op.kind == "lease":
        _check_lease_answer(op, replay, op.result)
        return
    if op.result.code == OutcomeCode.OK:
        _check_effect(op, replay)
        return
    _check_refusal(op, replay, op.result)


def _check_lease_answer(op: Op, replay: Replay, outcome: Outcome) -> None:
    """A request about a lease is in the log once, and has the answer of the replay."""
    result = (
        model.unpack_result(outcome.detail) if outcome.detail else model.StoreResult(op.revision)
    )
    expected = [replay.lease_answers[name] for name in op.names if name in replay.lease_answers]
    if expected != [(outcome.revision, result.lease, result.refused)]:
        raise OracleError(f"{op}: answered {result}; the committed log means {expected}")


def check_expiries(history: Sequence[Op], replay: Replay) -> None:
    """No lease expires before its time has passed since its holder asked for the last renewal."""
    sent = {name: op.invoked for op in history if op.kind == "lease" for name in op.names}
    for expiry in replay.leases.expiries:
        if expiry.is_early(sent[expiry.renewed_by]):
            raise OracleError(f"{expiry}: too early; renewed at {sent[expiry.renewed_by]} or later")


def _check_effect(op: Op, replay: Replay) -> None:
    """An acknowledged change is in the log once, at its revision, after its invocation."""
    changed = False
    for key, value in op.writes.items():
        item = replay.at(key, op.revision)
        changed = changed or (item is not None and item[2] == op.revision) or value is None
        if value is not None and (item is None or item[0] != value or item[2] != op.revision):
            raise OracleError(f"{op}: acknowledged, and at {op.revision} {key!r} holds {item}")
        if value is None and item is not None:
            raise OracleError(f"{op}: acknowledged, and at {op.revision} {key!r} holds {item}")
    if changed and op.revision <= op.floor:
        raise OracleError(f"{op}: changed revision {op.revision}, {op.floor} was there before")


def _check_refusal(op: Op, replay: Replay, result: Outcome) -> None:
    """CONFLICT and ABSENT: nothing changed, and the key was as the reply says."""
    for key, value in op.writes.items():
        if value is not None and _revision_of(replay, key, value):
            raise OracleError(f"{op}: answered {result.code}, and applied all the same")
    item = replay.at(op.key, result.revision)
    if op.kind == "batch":
        return
    if result.code == OutcomeCode.ABSENT:
        fits = item is None
    else:
        fits = item is not None and item[0] == result.detail and item[0] != op.expect
    if not fits:
        raise OracleError(f"{op}: at {result.revision} the key held {item}")


def _revision_of(replay: Replay, key: bytes, value: bytes) -> int:
    """Return the revision at which a key got a value (all values are different); 0 if it never did."""
    for revision, item in replay.past.get(key, ()):
        if item is not None and item[0] == value:
            return revision
    return 0
