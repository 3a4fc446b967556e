"""The workload kafka: clients send to logs, poll the keys that are assigned to them, and commit."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, override

from cluster.testing.chaos.workloads.base import Client, Exchange, Routine
from cluster.testing.chaos.workloads.keys import Keys, unread_keys
from cluster.testing.chaos.workloads.messages import (
    FINAL_TRIES,
    MalformedError,
    MessageWorkload,
    Request,
    array,
    mapping,
    whole_number,
)
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.recorder import HistoryRecorder

_KEYS: Final = 10
_POLLED_MAX: Final = 4
"""Keys in one poll. A node may need a call of a service for each record."""
_ASSIGN_EVERY: Final = 8


def _runs(value: Any) -> dict[str, list[Any]]:
    runs = {key: array(run) for key, run in mapping(value).items()}
    for run in runs.values():
        for record in run:
            if len(array(record)) != 2:
                raise MalformedError("a record must be [offset, message]")
            whole_number(record[0])
    return runs


def _offsets(value: Any) -> dict[str, int]:
    return {key: whole_number(offset) for key, offset in mapping(value).items()}


@dataclass(eq=False, slots=True)
class _Commit:
    """Until it is acknowledged, it may take effect at any time, also after a commit that began later."""

    offsets: dict[str, int]
    is_acknowledged: bool = False


class Kafka(MessageWorkload):
    """One operation in eight assigns other keys to its client. Half of the others send, and half poll."""

    model = "kafka"
    requests = (
        "`send {key, msg}` → `{offset}`, `poll {offsets}` → `{msgs}`, `commit_offsets {offsets}`, "
        "`list_committed_offsets {keys}` → `{offsets}`"
    )
    promise = (
        "No record is lost, skipped or reordered. If no final poll returns a record, the verdict"
        " is `unknown`. Committed offsets may lag, but if no node lists the last ones at the end, the verdict is `unknown`."
    )
    has_final_phase = True

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._keys = Keys(options.key_count or _KEYS, options.max_writes_per_key)
        self._unread: dict[str, int] = {}
        """The highest acknowledged offset of each key that no final poll has reached."""
        self._standing: dict[str, list[_Commit]] = {}
        """The commits of each key that may be its last one. A later commit may replace a higher one."""
        self._unlisted: set[str] = set()
        """The keys with an acknowledged commit that no final request has listed."""

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`. A poll that returns records is followed by their commit."""
        if not client.offsets or not client.rng.randrange(_ASSIGN_EVERY):
            yield from self._assign(client)
        elif client.rng.getrandbits(1):
            yield from self._send(client)
        elif last := (yield from self._poll(client, client.offsets)):
            yield from self._commit(client, last)

    @property
    @override
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return "send", "poll", "commit_offsets", "list_committed_offsets"

    @property
    @override
    def reads(self) -> Collection[str]:
        """See `Workload.reads`. A commit changes no log."""
        return ("commit_offsets",)

    @override
    def look(self, reader: Client) -> Exchange:
        """Poll one key from its beginning."""
        yield from self._poll(reader, {str(self._keys.recent(reader.rng)): 0})

    def _send(self, client: Client) -> Exchange:
        number = client.rng.choice(self._keys.active)
        self._keys.write(number)
        key, message = str(number), 1 + next(self._numbers)  # programs take 0 for no message
        body = {"type": "send", "key": key, "msg": message}
        outcome = yield from self._ask(client, Request(body, message, key, "offset", whole_number))
        if outcome.error is None:
            self._unread[key] = max(outcome.value, self._unread.get(key, outcome.value))

    def _commit(self, client: Client, offsets: dict[str, int]) -> Exchange:
        request = Request({"type": "commit_offsets", "offsets": offsets}, offsets)
        commit = _Commit(offsets)
        earlier = {x for key in offsets for x in self._standing.get(key, ()) if x.is_acknowledged}
        for key in offsets:
            self._standing.setdefault(key, []).append(commit)
        outcome = yield from self._ask(client, request)
        if outcome.error is None:
            commit.is_acknowledged = True
            self._unlisted.update(offsets)
            self._drop(earlier, offsets)
        elif outcome.is_definite:
            self._drop({commit}, offsets)

    def _drop(self, commits: Collection[_Commit], keys: Iterable[str]) -> None:
        for key in keys:
            self._standing[key] = [x for x in self._standing[key] if x not in commits]

    def _lowest(self, key: str) -> int:
        return min(x.offsets[key] for x in self._standing[key])

    def _list(self, client: Client, keys: list[str]) -> Routine[dict[str, int] | None]:
        """Return the committed offsets; None on an error."""
        body = {"type": "list_committed_offsets", "keys": keys}
        request = Request(body, keys, result="offsets", check=_offsets, is_read=True)
        listed: dict[str, int] | None = (yield from self._ask(client, request)).value
        return listed

    def _assign(self, client: Client) -> Exchange:
        """Choose keys. Like a consumer that has restarted, resume them at their committed offsets."""
        count = client.rng.randint(1, _POLLED_MAX)
        keys = sorted({str(self._keys.recent(client.rng)) for _ in range(count)})
        listed = (yield from self._list(client, keys)) or {}
        client.offsets = {key: max(0, listed.get(key, 0)) for key in keys}

    def _poll(self, client: Client, offsets: dict[str, int]) -> Routine[dict[str, int] | None]:
        """Poll, and advance `offsets`. Return the last offset of each key that advanced; None on an error."""
        asked = dict(offsets)
        body = {"type": "poll", "offsets": asked}
        request = Request(body, asked, result="msgs", check=_runs, is_read=True)
        outcome = yield from self._ask(client, request)
        if outcome.error is not None:
            return None
        ends = {key: max(offset for offset, _ in run) for key, run in outcome.value.items() if run}
        last = {key: end for key, end in ends.items() if key in asked and end >= asked[key]}
        offsets.update({key: end + 1 for key, end in last.items()})
        return last

    @override
    def final(self, client: Client) -> Exchange:
        """Read the records, and then the committed offsets."""
        if (yield from self._poll_finally(client)):
            yield from self._list_finally(client)

    def _list_finally(self, client: Client) -> Exchange:
        """List the commits that no other client has been shown meanwhile. A missing offset means 0."""
        keys = sorted(self._unlisted)
        for first in range(0, len(keys), _POLLED_MAX):
            if not (
                asked := sorted(self._unlisted.intersection(keys[first : first + _POLLED_MAX]))
            ):
                continue
            for _ in range(FINAL_TRIES):
                if (listed := (yield from self._list(client, asked))) is not None:
                    break
            else:
                return
            shown = (key for key in asked if max(0, listed.get(key, 0)) >= self._lowest(key))
            self._unlisted.difference_update(shown)

    def _poll_finally(self, client: Client) -> Routine[bool]:
        """Read from the beginning every key that no other client has read to its end meanwhile. Tell whether the node answers."""
        keys = sorted(self._unread)
        client.rng.shuffle(keys)
        errors = 0
        for first in range(0, len(keys), _POLLED_MAX):
            offsets, idle = dict.fromkeys(keys[first : first + _POLLED_MAX], 0), 0
            while (offsets := self._behind(offsets)) and idle < FINAL_TRIES:
                last = yield from self._poll(client, offsets)
                idle = 0 if last else idle + 1
                errors = errors + 1 if last is None else 0
                if errors >= FINAL_TRIES:
                    return False
        return True

    @override
    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`. The judge is content with a poll from before the last fault."""
        if self._unread or not self._unlisted:
            return unread_keys(self._unread)
        return (
            f"no node listed the last committed offsets of {len(self._unlisted):,} keys, such as"
            f" {min(self._unlisted)!r}, so they may be lost"
        )

    def _behind(self, offsets: dict[str, int]) -> dict[str, int]:
        """Note which keys have been read to their end, and return the others."""
        for key, offset in offsets.items():
            if offset > self._unread.get(key, offset):
                del self._unread[key]
        return {key: offset for key, offset in offsets.items() if key in self._unread}
