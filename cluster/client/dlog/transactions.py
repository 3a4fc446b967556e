"""The coordinator of transactions over logs. It has no process: every client runs it, on keys of group 0.

    ended → open       the producer begins; the transaction gets a higher number
    open → ending      the decision: one write, which also commits the offsets of consumer groups
    ending → ended     every partition has its marker

If a producer dies, a consumer finds its transaction at the last stable offset, and calls `settle`. That
writes the marker if the transaction is decided. If it has expired, `settle` decides to abort it first.

A producer begins the next transaction only after all commit markers are durable. So a transaction that is
still open in a partition, and that the key no longer tells of, was aborted ("presumed abort"). That is why a
batch which comes late cannot block a partition for ever.

Every write compares the state that it replaces. So a coordinator need not read a state that it has written itself:
it tries its next write on that, and reads only if the write fails. It never answers from its memory alone.
A coordinator that outlives its producers may also delay the write of `ended`, so that the next beginning replaces it.
To all others, that looks like a coordinator that is slow: they write the markers again, which changes nothing.

Clocks decide when a transaction expires. Epochs and transaction numbers also jump to the clock, so that a
cluster that was restored from a copy does not give out the numbers of its lost future again. Both rise
whatever the clock says, so no clock decides whether a transaction is atomic. Epochs count whole seconds and
can run ahead of the clock, so a restore may still repeat one. Then `State.owner` tells its holders apart.

*Terms.* Each transactional id has one key with its `State`. The *holder* is the producer that has the id. Its
*epoch* rises when the id is taken again, which *fences* (locks out) older epochs. A *marker* is the record that
commits or aborts a transaction in one partition. A `revision` is that of the state's key when it was read, and a
write succeeds only if it is unchanged. A *restore* starts the cluster from an older copy of its data.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.client.dlog.errors import AbortedError, FencedError, LogError, MarkerError
from cluster.client.dlog.groups import Groups, Offset, Progress, checked, key_of
from cluster.client.dlog.map import Map, decoded
from cluster.client.dlog.router import Router
from cluster.client.types import ClientError, NoQuorumDefiniteError
from node.dlog.copysets import stable_hash
from node.dlog.ids import EPOCH_MS
from node.dlog.messages import Append, Failed, ListProducers, ProducerList
from node.dlog.producers import Open
from node.dlog.records import Marker, Origin, Record, pack
from node.dlog.refusals import Problem
from node.kv.model import Compare, Delete, KeyValue, Put, Step
from wal.checksum import crc32c
from wal.common.quantities import MS, SECOND

TIMEOUT_MS_MAX: Final = 15 * 60_000
"""As in Kafka."""
OFFSETS_MAX: Final = 500
"""In one transaction. With a key for each group, that fits into one change of the map."""
SPARE_BITS: Final = 16
"""The low bits of a producer id are 0. Kafka's epochs are short, so its gateway puts their high bits there."""
STALE_NS: Final = SECOND
"""A deposed sequencer may still answer, without the newest records. So a record is looked for this long."""
REMEMBERED_MAX: Final = 4_096
"""States that a coordinator keeps in memory, with about 1 KB each. Beyond that, it reads the oldest again."""
_CONFIRM_ATTEMPTS: Final = 10
_LOST: Final = "a part of the transaction is no longer in the cluster; was the cluster restored?"
_KEYS: Final = b"/dlog/transactions/"
_MARKER: Final = bytes(pack([Record(None, time_ms=1)]))
"""Its time must not count as that of the newest record."""


class Holder(NamedTuple):
    """The producer that has a transactional id. A higher epoch fences it."""

    producer: int
    epoch: int


class State(msgspec.Struct, frozen=True, omit_defaults=True):
    """A transactional id, and its newest transaction."""

    name: str = ""
    epoch: int = 0
    resumable: int = 0
    """An older epoch whose holder may start again, because no other producer has replaced it."""
    timeout_ms: int = 0
    number: int = 0
    phase: Literal["open", "ending", "ended"] = "ended"
    outcome: Marker = ""
    began_ms: int = 0
    partitions: tuple[int, ...] = ()
    """The ids of those that get a marker."""
    offsets: dict[str, dict[int, Offset]] = {}
    """By group. They count once the transaction commits."""
    skipped: int = 0
    """How many numbers below `number` no transaction had."""
    owner: str = ""
    """The random name of the producer that has the id. For Kafka's clients, that of the cluster's timeline."""
    sweep_ms: int = 0
    """If set, a transaction expires only at multiples of this time, as if a periodic search had to find it."""

    @property
    def lifetime_ms(self) -> int:
        """How long after its beginning the transaction expires.

        That is its timeout. With `sweep_ms`, the moment of expiry is rounded up to a multiple of that time.
        """
        timeout_at_ms = self.began_ms + self.timeout_ms
        # In Python, -t % n is the distance from t up to the next multiple of n: -23 % 10 is 7.
        until_sweep_ms = -timeout_at_ms % self.sweep_ms if self.sweep_ms else 0
        return self.timeout_ms + until_sweep_ms

    @property
    def count(self) -> int:
        """How many transactions have begun."""
        return self.number - self.skipped

    def begun(self, now_ms: int) -> State:
        """Return the state with the next transaction open.

        Its number jumps ahead to the clock, so that a restored cluster does not use a number again.
        """
        number = max(self.number + 1, now_ms)
        # Count the numbers that the jump leaves out, so that `count` stays correct. From 5 to 9, these are three.
        skipped = self.skipped + number - self.number - 1
        return replace(
            self, number=number, skipped=skipped, phase="open", outcome="", began_ms=now_ms
        )

    def is_at(self, number: int | None) -> bool:
        """Tell whether this state matches the transaction that the caller believes to be open.

        `number` is that transaction's number, 0 if the caller has none open, or None if the caller does not know.
        """
        if number is None:
            return True
        if number == 0:
            return self.phase != "open"
        return self.number == number

    def expect(self, number: int | None) -> None:
        """Raise `AbortedError` if this state does not match the caller's open transaction `number` (see `is_at`)."""
        if self.is_at(number):
            return
        raise AbortedError(
            f"the transaction of {self.name} is not the one that the cluster knows; was the cluster restored?"
        )


class _Stored(NamedTuple):
    """A state that a coordinator has written."""

    revision: int
    encoded: bytes
    state: State
    """It is `ended` as soon as the markers are durable, even if `encoded` still says `ending`."""


def producer_of(name: str) -> int:
    """Return the producer id of a transactional id. Raises `LogError`."""
    return (stable_hash(checked(name)) % (1 << (62 - SPARE_BITS))) << SPARE_BITS


class Transactions:
    """Any number of clients may run this at the same time. The methods raise `ClientError`."""

    def __init__(
        self, router: Router, shared: Map, timeout_ns: int, *, owner: str = "", linger_ns: int = 0
    ) -> None:
        """`timeout_ns` limits each request to a partition.

        `owner` is set if the coordinator serves only one producer. `linger_ns` delays the write of the phase
        `ended`, so that the next transaction's first write can replace it.
        """
        self._router = router
        self._map = shared
        self._timeout_ns = timeout_ns
        self._owner = owner
        self._linger_ns = linger_ns
        self._first_seen: dict[int, tuple[int, int]] = {}
        """By producer: an open transaction that began in our future, and when we first saw it (monotonic ns)."""
        self._written: dict[bytes, _Stored] = {}
        """The states that this coordinator wrote, by key, the oldest first. Others may have replaced them since."""
        self._marking: set[int] = set()
        """The producers whose `end` has returned, and whose markers are on their way."""

    def is_marking(self, name: str) -> bool:
        """Tell whether this coordinator still sends markers after `end`. Any thread may call it."""
        return producer_of(name) in self._marking

    async def states(self) -> list[State]:
        """Return all transactional ids."""
        return [self._decoded(item) for item in (await self._map.below(_KEYS)).values()]

    async def state(self, name: str) -> State | None:
        """Return the state of a transactional id, or None if it is unknown.

        Abort its transaction first if that has expired.
        """
        _, state = await self._load_unexpired(producer_of(name))
        return state if state.name == name else None

    async def expire(self, name: str | None = None) -> list[str]:
        """Abort the open transaction of the id `name`, or of all ids, as if it had timed out.

        Return the ids that had one.
        """
        expired = []
        names = [state.name for state in await self.states()] if name is None else [name]
        for transactional_id in names:
            producer = producer_of(transactional_id)
            # Try again if somebody else changes the state between the read and the write.
            while True:
                revision, state = await self._load(producer)
                if state.name != transactional_id or state.phase != "open":
                    break
                if await self._time_out(producer, revision, state):
                    expired.append(transactional_id)
                    break
        return expired

    def through(self, shared: Map) -> Transactions:
        """Return the same coordinator on another view of the map, such as `Map.fenced`."""
        return self._variant(shared, self._owner, self._linger_ns)

    def fenced(self, guard: Compare, refusal: Callable[[], ClientError]) -> Transactions:
        """Return the same coordinator, whose writes also need a condition. See `Map.fenced`."""
        return self.through(self._map.fenced(guard, refusal))

    def owned_by(self, owner: str, *, linger_ns: int = 0) -> Transactions:
        """Return the same coordinator for one producer. It is fenced once another one has its id."""
        return self._variant(self._map, owner, linger_ns)

    def _variant(self, shared: Map, owner: str, linger_ns: int) -> Transactions:
        """Return a coordinator with other settings that shares this one's memory of states and markers."""
        same = Transactions(
            self._router, shared, self._timeout_ns, owner=owner, linger_ns=linger_ns
        )
        same._written = self._written
        same._marking = self._marking
        return same

    # ---- for the producer -----------------------------------------------------------------

    async def start(
        self, name: str, timeout_ms: int, epoch: int = 0, *, sweep_ms: int = 0
    ) -> Holder:
        """Take the transactional id `name` with a new epoch.

        This fences its last holder, and aborts its open transaction. A new holder passes the `epoch` 0. One that
        starts again passes its old epoch, and gets `FencedError` if another producer has taken the id since.
        `timeout_ms` and `sweep_ms` decide when its transactions expire (see `State`).
        """
        if not 0 < timeout_ms <= TIMEOUT_MS_MAX:
            raise LogError(
                f"the timeout of a transaction must be above 0 and at most {TIMEOUT_MS_MAX // 1000} s"
            )
        producer = producer_of(name)
        while True:
            revision, old = await self._load(producer)
            if old.name not in ("", name):
                raise LogError(f"the id {name} has the same hash as {old.name}; choose another one")
            # A returning holder must have the current epoch, or the one that a timeout left `resumable`. It must also
            # still be the id's owner.
            if epoch and (epoch not in (old.epoch, old.resumable) or self._has_other_owner(old)):
                raise _fenced(name, epoch, old)
            # The epoch jumps ahead to the clock, so that a restored cluster is unlikely to repeat one.
            next_epoch = max(old.epoch + 1, _epoch_at(self._map.wall_ms()))
            # The caller's epoch stays resumable: if our answer is lost, it asks again with the same one.
            new = replace(old, name=name, epoch=next_epoch, resumable=epoch, timeout_ms=timeout_ms)
            new = replace(new, owner=self._owner, sweep_ms=sweep_ms)
            # Store the new state, and abort the open transaction if there is one. After a conflict, try again.
            if await self._decide(producer, revision, new, "abort"):
                return Holder(producer, new.epoch)

    async def forget_outcome(self, holder: Holder) -> None:
        """After `start`, erase the outcome of the previous holder's last transaction.

        Otherwise `end` would take the new holder's call for a repetition of that commit or abort, and report
        success.
        """
        revision, state = await self._load_for_holder(holder)
        if state.phase == "ended":
            await self._store(holder.producer, revision, replace(state, outcome=""))

    async def extend(
        self,
        holder: Holder,
        partitions: Iterable[int] = (),
        progress: Progress | None = None,
        *,
        number: int | None = None,
    ) -> int:
        """Begin a transaction unless one is open. Add partitions or offsets to it, and return its number.

        `number` is the transaction that the caller has open, and 0 if it has none. Kafka's requests do not say.
        Raises `FencedError`, `AbortedError`, or its subclass `RebalancedError`.
        """
        added = set(partitions)
        while True:
            # Use the remembered state if possible. If it is outdated, the write below fails, and the loop reads it.
            revision, state = self._recall(holder, number) or await self._load_for_holder(holder)
            state.expect(number)
            if state.phase == "ending":
                # The previous transaction is decided, but must have all its markers before the next one begins.
                await self._finish(holder.producer, revision, state)
                continue
            if state.phase == "ended":
                state = state.begun(self._map.wall_ms())
            state = replace(state, partitions=tuple(sorted({*state.partitions, *added})))
            if progress is None:
                if await self._store(holder.producer, revision, state):
                    return state.number
            elif await self._stage(holder.producer, revision, state, progress):
                return state.number

    async def add_offsets(self, holder: Holder, progress: Progress) -> None:
        """Add a consumer group's offsets to the open transaction.

        Unlike `extend`, this never begins a transaction. It raises `LogError` unless an open one already includes
        the group.
        """
        while True:
            revision, state = await self._load_for_holder(holder)
            if state.phase != "open" or progress.group not in state.offsets:
                raise LogError(f"{state.name} has no open transaction with {progress.group}")
            if await self._stage(holder.producer, revision, state, progress):
                return

    async def _stage(self, producer: int, revision: int, state: State, progress: Progress) -> bool:
        """Add a group's offsets to the open transaction. Return False if the state has changed since `revision`.

        Raises `RebalancedError` if the group's generation is over.
        """
        group = progress.group
        offsets = state.offsets | {group: {**state.offsets.get(group, {}), **progress.offsets}}
        # A group without offsets counts as one, because the decision also needs a step for each group.
        if sum(max(1, len(staged)) for staged in offsets.values()) > OFFSETS_MAX:
            raise LogError(f"a transaction can commit at most {OFFSETS_MAX} offsets")
        # This key tells the group's consumers that an open transaction may still change these offsets.
        note = Put(key_of(group, f"staged/{producer}"), msgspec.json.encode([*offsets[group]]))
        if await self._store(
            producer, revision, replace(state, offsets=offsets), progress.guards, [note]
        ):
            return True
        # The write has failed. Test the group's generation alone, to find out whether that was the cause.
        if not await self._map.change(progress.guards, []):
            raise progress.refusal()
        return False

    async def open_in(self, holder: Holder, partition: int) -> int:
        """Return the number of the open transaction, if a partition was added to it; else 0."""
        _, state = await self._load_for_holder(holder)
        return state.number if state.phase == "open" and partition in state.partitions else 0

    async def confirm(self, holder: Holder, number: int, written: Mapping[int, int]) -> None:
        """Raise `AbortedError` if a restore has removed records of the holder's open transaction `number`.

        `written` maps each partition's id to the offset of the transaction's last batch there. Checking that batch
        is enough, because a partition accepts a producer's batches only in sequence.
        """
        deadline = self._router.loop.now + self._timeout_ns
        checks = (
            self._confirm(partition, (*holder, number, offset), deadline)
            for partition, offset in written.items()
        )
        await self._map.loop.gather(checks)

    async def _confirm(self, partition: int, batch: tuple[int, ...], deadline: int) -> None:
        """Check that a partition has `batch` (producer, epoch, transaction, offset) as that producer's newest batch.

        Ask several times, because a deposed sequencer may give an outdated answer. Then raise `AbortedError`. A
        partition whose log was removed passes.
        """
        for _ in range(_CONFIRM_ATTEMPTS):
            reply = await self._router.ask(ListProducers(partition), deadline)
            if isinstance(reply, Failed):
                if reply.problem is Problem.REMOVED:
                    return
                raise NoQuorumDefiniteError(f"a partition does not confirm its records: {reply}")
            assert isinstance(reply, ProducerList)
            newest = [
                (state.producer, state.epoch, state.transaction, state.offset)
                for state in reply.producers
            ]
            if batch in newest:
                return
            self._router.sequencers.pop(partition, None)  # that sequencer may be deposed
            await self._map.loop.sleep(STALE_NS // _CONFIRM_ATTEMPTS)
        raise AbortedError(_LOST)

    async def end(
        self,
        holder: Holder,
        outcome: Marker,
        partitions: Iterable[int] = (),
        *,
        number: int | None = None,
        added_before: Collection[int] = (),
        group: str | None = None,
        awaits_markers: bool = True,
    ) -> None:
        """Commit or abort the holder's open transaction, in `partitions` and in those that were added earlier.

        Before a commit, all its records must be acknowledged. The call may be repeated. If `awaits_markers` is
        false, the markers are written in the background. For `number` and the errors, see `extend`.

        The caller has earlier added the partitions `added_before` and the offsets of `group`. If a restore has
        removed them from the state, the transaction is aborted, and this raises `AbortedError`.
        """
        added = set(partitions)
        while True:
            known = self._recall(holder, number)
            # A remembered state may be outdated. Use it only if it is open, as the write below then verifies it.
            if known is None or known[1].phase != "open":
                known = await self._load_for_holder(holder)
            revision, state = known
            state.expect(number)
            if state.phase != "open":
                # The transaction has already ended. With the same outcome, this call is a harmless repetition.
                if state.outcome != outcome:
                    raise LogError(f"{state.name} has no open transaction to {outcome}")
                return
            lacks_partitions = not set(added_before).issubset(state.partitions)
            lacks_offsets = group is not None and group not in state.offsets
            if lacks_partitions or lacks_offsets:  # a restore has undone a part of the transaction
                if await self._decide(holder.producer, revision, state, "abort"):
                    raise AbortedError(_LOST)
                continue
            state = replace(state, partitions=tuple(sorted({*state.partitions, *added})))
            if await self._decide(holder.producer, revision, state, outcome, waits=awaits_markers):
                return

    # ---- for consumers --------------------------------------------------------------------

    async def settle(self, partition: int, opened: Open) -> bool:
        """End a transaction that is still open in a partition, by writing its marker there.

        Return False, and write nothing, if the transaction is still running. An expired one is aborted first.
        """
        _, state = await self._load_for_consumer(opened.producer)
        is_newest = state.number == opened.transaction
        if is_newest and state.phase == "open":
            return False
        # If the state does not list this partition for a decided transaction, presume an abort.
        is_known = is_newest and state.phase == "ending" and partition in state.partitions
        await self._mark(
            partition, opened.producer, opened.transaction, state.outcome if is_known else "abort"
        )
        return True

    async def supersede(self, progress: Progress) -> bool:
        """Keep open transactions from overwriting a non-transactional commit with their older offsets.

        Remove the partitions of `progress` from the offsets that open transactions will commit for the group. Return
        whether any had such offsets; in that case `progress` is already committed. Raises `RebalancedError`.
        """
        group = progress.group
        is_committed = False
        # Visit each producer whose open transaction has offsets in these partitions. The inner loop retries
        # conflicts.
        for producer in await Groups(self._map).stagers(group, progress.offsets):
            while True:
                revision, state = await self._load(producer)
                staged = state.offsets.get(group, {})
                kept = {
                    partition: offset
                    for partition, offset in staged.items()
                    if partition not in progress.offsets
                }
                if kept == staged:
                    break
                # The same write commits the newer offsets, so a failure cannot lose both.
                state = replace(state, offsets=state.offsets | {group: kept})
                if await self._store(producer, revision, state, progress.guards, progress.puts):
                    is_committed = True
                    break
                # The write has failed. Give up if the group's generation is over, and otherwise try again.
                if not await self._map.change(progress.guards, []):
                    raise progress.refusal()
        return is_committed

    async def stable_offsets(
        self, group: str, partitions: Collection[int]
    ) -> dict[int, Offset] | None:
        """Return the committed offsets of a group. None while a transaction may still change these."""
        if await self.unstable(group, partitions):
            return None
        return await Groups(self._map).offsets(group)

    async def unstable(self, group: str, partitions: Collection[int]) -> set[int]:
        """Return those partitions in which an open transaction may still change the offset of a group."""
        found: set[int] = set()
        for producer, staged in (await Groups(self._map).stagers(group, partitions)).items():
            if (await self._load_for_consumer(producer))[1].phase == "open":
                found |= staged
        return found

    # ---- the steps ------------------------------------------------------------------------

    async def _load(self, producer: int) -> tuple[int, State]:
        """Read a producer's state with its revision; revision 0 and an empty state if there is none."""
        item = await self._map.get(_key_of(producer))
        return (item.mod_revision, self._decoded(item)) if item else (0, State())

    def _decoded(self, item: KeyValue) -> State:
        """Decode a stored state. If this coordinator wrote it, return its own copy, which may already be `ended`."""
        known = self._written.get(item.key)
        if known and (known.revision, known.encoded) == (item.mod_revision, item.value):
            return known.state
        return decoded(item, State)

    async def _load_unexpired(self, producer: int) -> tuple[int, State]:
        """Load a state. If its transaction has expired, abort that, and fence the producer."""
        while True:
            revision, state = await self._load(producer)
            if not self._has_expired(producer, state):
                return revision, state
            await self._time_out(producer, revision, state)

    def _has_expired(self, producer: int, state: State) -> bool:
        """Tell whether a producer's open transaction has outlived its timeout.

        If the producer's clock is ahead of ours, the transaction seems to begin in the future. Its age then counts
        from when this coordinator first saw it.
        """
        # `seen` is when we first saw the transaction `number`. The entry is put back below if it is still needed.
        number, seen = self._first_seen.pop(producer, (0, 0))
        if state.phase != "open":
            return False
        age_ms = self._map.wall_ms() - state.began_ms
        now = self._map.loop.now
        # If the transaction seems to begin in the future, or did so at an earlier check, time it by our own clock too.
        if number == state.number or age_ms < 0:
            seen = seen if number == state.number else now
            self._first_seen[producer] = state.number, seen
            age_ms = max(age_ms, (now - seen) // MS)
        return age_ms >= state.lifetime_ms

    async def _time_out(self, producer: int, revision: int, state: State) -> bool:
        """Abort an expired transaction and raise the epoch. Return False if the state has changed since `revision`.

        The old epoch stays `resumable`, so its producer may call `start` again.
        """
        fenced = replace(state, epoch=state.epoch + 1, resumable=state.epoch)
        return await self._decide(producer, revision, fenced, "abort")

    async def _load_for_consumer(self, producer: int) -> tuple[int, State]:
        """Load a producer's state with its revision, and abort its transaction first if that has expired.

        Every failure is raised as a definite error, because the consumer has no write of its own that could be in
        doubt.
        """
        try:
            return await self._load_unexpired(producer)
        except LogError:
            raise
        except ClientError as error:
            raise NoQuorumDefiniteError(
                f"a transaction is open, and its state cannot be read: {error}"
            ) from error

    async def _load_for_holder(self, holder: Holder) -> tuple[int, State]:
        """Load the holder's state. Raises `FencedError` if it was replaced, `AbortedError` if its transaction expired."""
        revision, state = await self._load_unexpired(holder.producer)
        if self._has_other_owner(state):
            raise _fenced(state.name, holder.epoch, state)
        if holder.epoch == state.epoch:
            return revision, state
        # A timeout has raised the epoch, and no other producer has taken the id.
        if holder.epoch == state.resumable:
            raise AbortedError(f"the transaction took longer than {state.timeout_ms / 1000:g} s")
        raise _fenced(state.name, holder.epoch, state)

    def _recall(self, holder: Holder, number: int | None) -> tuple[int, State] | None:
        """Return the revision and the state that this coordinator last wrote for the holder, to save a read.

        Return None if the caller must read the key: the state is not remembered, is probably outdated, has expired,
        or does not match the holder and its open transaction `number`.
        """
        known = self._written.get(_key_of(holder.producer))
        if known is None or known.state.epoch != holder.epoch or self._has_other_owner(known.state):
            return None
        state = known.state
        # A state with offsets is probably outdated, because the consumer group's coordinator also writes them. So is
        # an `ending` state, because any client may finish it.
        if state.offsets or state.phase == "ending" or not state.is_at(number):
            return None
        return None if self._has_expired(holder.producer, state) else (known.revision, state)

    def _has_other_owner(self, state: State) -> bool:
        """Tell whether this coordinator serves one producer, and another one has taken the id."""
        return self._owner not in ("", state.owner)

    async def _store(
        self,
        producer: int,
        revision: int,
        state: State,
        guards: Sequence[Compare] = (),
        steps: Sequence[Step] = (),
    ) -> int:
        """Write a producer's state if its key is still at `revision` and all `guards` hold.

        Apply `steps` in the same write. Return the new revision, or 0 if a condition has failed. Remember the
        written state for `_recall`.
        """
        key = _key_of(producer)
        encoded = msgspec.json.encode(state)
        unchanged = [Compare(key, "mod_revision", "=", revision)]
        known = self._written.pop(key, None)
        # A restore may have given out this revision again, for another state. So compare the value too, if it is known.
        if known and known.revision == revision:
            unchanged.append(Compare(key, "value", "=", known.encoded))
        revision = await self._map.change([*unchanged, *guards], [Put(key, encoded), *steps])
        if revision:
            self._written[key] = _Stored(revision, encoded, state)
            if len(self._written) > REMEMBERED_MAX:
                del self._written[next(iter(self._written))]
        return revision

    async def _decide(
        self, producer: int, revision: int, state: State, outcome: Marker, *, waits: bool = True
    ) -> bool:
        """Store `state`, and end its transaction with `outcome` if it is open. Return False if the key has changed.

        The same write records the decision and, for a commit, the consumer groups' offsets. Then the markers are
        sent to the partitions, in the background if `waits` is false.
        """
        steps: list[Step] = []
        if state.phase == "open":
            for group, offsets in state.offsets.items():
                steps.append(Delete(key_of(group, f"staged/{producer}")))
                if outcome == "commit":
                    steps += Progress(group, None, offsets).puts
            state = replace(state, phase="ending", outcome=outcome, offsets={})
        revision = await self._store(producer, revision, state, (), steps)

        async def finish() -> None:
            """Write the markers, and then stop reporting this producer in `is_marking`."""
            try:
                # After a failure the decision stands, and other clients write the markers.
                with contextlib.suppress(ClientError):
                    await self._finish(producer, revision, state)
            finally:
                self._marking.discard(producer)

        # `revision` is 0 if the write has failed. Without partitions, `finish` has no markers to wait for.
        if revision and state.phase == "ending":
            if waits or not state.partitions:
                await finish()
            else:
                self._marking.add(producer)
                self._map.loop.spawn(finish())
        return revision > 0

    async def _finish(self, producer: int, revision: int, state: State) -> None:
        """Write the markers of a decided transaction to its partitions, and then store its phase as `ended`.

        With `linger_ns`, and if this coordinator wrote the decision, only remember `ended` and store it later. The
        first write of the producer's next transaction may make that write unnecessary.
        """
        marks = (
            self._mark(partition, producer, state.number, state.outcome)
            for partition in state.partitions
        )
        await self._map.loop.gather(marks)
        key = _key_of(producer)
        ended = replace(state, phase="ended", partitions=())
        known = self._written.get(key)
        if self._linger_ns and known and (known.revision, known.state) == (revision, state):
            known = known._replace(state=ended)
            self._written[key] = known
            self._map.loop.spawn(self._store_later(producer, known))
        else:
            await self._store(producer, revision, ended)

    async def _store_later(self, producer: int, known: _Stored) -> None:
        """Wait for `linger_ns`. Then store the ended state `known`, unless a newer write has replaced it meanwhile."""
        await self._map.loop.sleep(self._linger_ns)
        if self._written.get(_key_of(producer)) is known:
            with contextlib.suppress(ClientError):  # the next user of the id finishes it again
                await self._store(producer, known.revision, known.state)

    async def _mark(self, partition: int, producer: int, number: int, marker: Marker) -> None:
        """Append a transaction's marker to a partition. Raises `MarkerError`, unless the log was removed."""
        origin = Origin(producer, transaction=number, marker=marker)
        request = Append(partition, origin, crc32c(_MARKER), _MARKER)
        reply = await self._router.ask(request, self._router.loop.now + self._timeout_ns)
        if isinstance(reply, Failed) and reply.problem is not Problem.REMOVED:
            raise MarkerError(f"a partition does not accept the marker of a transaction: {reply}")


def _key_of(producer: int) -> bytes:
    return _KEYS + b"%d" % producer


def _epoch_at(wall_ms: int) -> int:
    """Return the seconds since 2026. Kafka's gateway has 31 bits for an epoch, which last for 68 years."""
    return (wall_ms - EPOCH_MS) // 1000


def _fenced(name: str, epoch: int, state: State) -> FencedError:
    """Return the error for a producer whose epoch is no longer valid, with the cause."""
    if epoch > state.epoch:
        return FencedError(
            "the cluster was restored from a copy that is older than this producer; create a new producer"
        )
    return FencedError(f"another producer has taken the transactional id {name}")
