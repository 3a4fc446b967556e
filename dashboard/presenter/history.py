"""The recent past in a compact form, for charts, lags and sparklines.

A decoded frame of eleven nodes takes about 50 kB, so ten minutes at 10 Hz would take 300 MB. So only a
`Sample` of each frame is kept: the leader and commit index of each group, and a few rates per node. For a
whole old frame, ask the source.

A frame is the status of the whole cluster at one moment. A group is a Raft group. A node has a write-ahead log (WAL),
and may also store a distributed log (dlog). For a third-party server, raftdeck may watch its file I/O instead.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from math import isnan, nan
from typing import Final, NamedTuple

from cluster.emulator.status.columns import PACKETS_OUT, Reading
from cluster.emulator.status.figures import Figures, figures_of
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import has_packets
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import highest
from cluster.emulator.status.traffic import ClientFigures
from node.status.metrics import NodeSnapshot

WINDOW_MS: Final = 10 * 60_000
SAMPLES_MAX: Final = 6_600
"""Ten minutes at 10 Hz and a tenth more. At eleven nodes each takes about 2 kB, so all take 13 MB."""
_AGE_CHECK_SAMPLES: Final = 600
"""Old samples are dropped in batches, about once a minute."""
GROUPS_KEPT_MAX: Final = 64
"""Groups with a history. For others, only the present values are shown."""
RATE_WINDOW_MS: Final = 1_000
STALE_MS: Final = 1_500
"""Without an open dashboard, a supervisor makes one frame a second."""
_IDLE: Final = -1.0
"""In place of entries per fsync: the node reports, but no fsync was seen."""


class Syncs(NamedTuple):
    """The histograms of a node's fsyncs (`WalSnapshot`). They begin anew with each of its `starts`."""

    node: int
    starts: int
    entries: tuple[int, ...]
    latency_us: tuple[int, ...]


def syncs_of(frame: ClusterFrame) -> tuple[Syncs, ...]:
    """Return the fsync histograms (entries per fsync, and latency) of each node that has reported a status."""
    return tuple(
        Syncs(
            node_frame.node,
            node_frame.process.starts,
            snapshot.wal.sync_entries,
            _latencies(snapshot),
        )
        for node_frame in frame.nodes
        if (snapshot := node_frame.snapshot)
    )


def _latencies(snapshot: NodeSnapshot) -> tuple[int, ...]:
    """Return a node's histogram of fsync latencies.

    If its file I/O is watched (`disk`), that covers everything. Otherwise add the WAL's and the dlog's buckets.
    """
    if snapshot.disk or not snapshot.dlog:
        return (snapshot.disk or snapshot.wal).sync_latency_us
    both = zip_longest(snapshot.wal.sync_latency_us, snapshot.dlog.sync_latency_us, fillvalue=0)
    return tuple(map(sum, both))


class Sample(NamedTuple):
    """What the history keeps of one frame.

    Per group: leader or 0, term, and the highest known commit index (None: unknown). `applied` has a
    rate per node, NaN if unknown. `high` has, per group, the highest index that was ever known up to
    then. It only grows.
    """

    unix_ms: int
    groups: tuple[tuple[int, int, int | None], ...]
    members: tuple[int, ...] = ()
    applied: array[float] = array("f")
    high: tuple[int, ...] = ()
    age_ms: int = 0
    """The age of the nodes' newest statuses in the frame."""
    per_fsync: array[float] = array("f")
    """Entries per fsync of each node when it last synced; NaN if it does not report, or `_IDLE`."""
    written: array[float] = array("f")
    """Bytes per second that each node wrote to its logs, or to all its files if they are watched; NaN if unknown."""
    halted: tuple[int, ...] = ()
    """The nodes that were dead or frozen."""
    figures: Figures = Figures()
    batching: float | None = None
    """Entries per fsync on the leader of the first group; None if it does not sync now."""
    syncs: tuple[Syncs, ...] = ()
    """They are large, so a history keeps them for one sample in each second."""
    clients: ClientFigures | None = None
    packets: array[float] = array("f")
    """Packets per second that each node sent; NaN if unknown. Empty without the packet switch."""
    unknown: tuple[int, ...] = ()
    """The groups of which late statuses hide whether they have a leader."""
    planned: tuple[int, ...] = ()
    """The nodes that were away for planned work."""

    @property
    def reported_ms(self) -> int:
        """The time at which the nodes reported the indexes in this sample."""
        return self.unix_ms - self.age_ms

    def applied_per_s(self, node: int) -> float | None:
        """Return how many entries a node applied per second; None if unknown."""
        return self._rate_of(node, self.applied)

    def wal_bytes_per_s(self, node: int) -> float | None:
        """Return how many bytes a node wrote to its logs per second; None if unknown."""
        return self._rate_of(node, self.written)

    def packets_per_s(self, node: int) -> float | None:
        """Return how many packets a node sent per second; None if unknown."""
        return self._rate_of(node, self.packets) if self.packets else None

    def leader(self, group: int) -> int:
        """Return the leader of a group, or 0."""
        return self.groups[group][0] if group < len(self.groups) else 0

    def _rate_of(self, node: int, rates: array[float]) -> float | None:
        """Return a node's value from an array in the order of `members`; None if unknown."""
        if node not in self.members:
            return None
        rate = rates[self.members.index(node)]
        return None if isnan(rate) else rate

    def entries_per_fsync(self, node: int) -> float | None:
        """Return a node's entries per fsync, from the last second in which it synced; None if unknown."""
        value = dict(zip(self.members, self.per_fsync, strict=False)).get(node, nan)
        return value if value >= 0 else None  # this excludes both NaN and `_IDLE`


class Lag(NamedTuple):
    """How long ago the leader committed the first entry that a node lacks.

    `ms` is an upper bound. With `at_least`, the history does not reach back that far, and `ms` is a lower bound.
    """

    ms: int
    at_least: bool
    surely_ms: int = 0
    """It is no less than this. On a busy machine, frames are rare and `ms` may be far too much."""


def sample_of(frame: ClusterFrame) -> Sample:
    """Return what the history keeps of a frame."""
    groups = tuple(
        _group_state(frame, group) for group in range(min(frame.groups, GROUPS_KEPT_MAX))
    )
    members = tuple(node_frame.node for node_frame in frame.nodes)
    ages = [node_frame.snapshot_age_ms or 0 for node_frame in frame.nodes if node_frame.fresh]
    applied, per_fsync, written = _rates_by_node(frame)
    leader = groups[0][0] if groups else 0  # of the first group; 0 means none
    leader_rates = None
    if leader and frame.node(leader).fresh:
        leader_rates = frame.node(leader).rates
    packets = array("f")
    if has_packets(frame):
        for node_frame in frame.nodes:
            sent = PACKETS_OUT.of(Reading(frame, node_frame))
            packets.append(nan if sent is None else sent)
    return Sample(
        unix_ms=frame.unix_ms,
        groups=groups,
        members=members,
        applied=applied,
        age_ms=min(ages, default=0),
        per_fsync=per_fsync,
        written=written,
        halted=tuple(
            node_frame.node
            for node_frame in frame.nodes
            if node_frame.process.state is not ProcessState.RUNNING
        ),
        planned=tuple(node_frame.node for node_frame in frame.nodes if node_frame.process.planned),
        figures=figures_of(frame),
        batching=leader_rates.shown_entries_per_fsync if leader_rates else None,
        syncs=syncs_of(frame),
        clients=frame.clients,
        unknown=tuple(filter(frame.is_leader_unknown, range(len(groups)))),
        packets=packets,
    )


def _rates_by_node(frame: ClusterFrame) -> tuple[array[float], array[float], array[float]]:
    """Return each node's applied entries per second, entries per fsync, and bytes per second; NaN if unknown."""
    # For a node without a recent fsync, `_IDLE` makes the history repeat its earlier entries per fsync.
    # With syncing switched off, that value would mislead, so it is unknown instead.
    without_fsync = nan if frame.knobs and not frame.knobs.is_durable else _IDLE
    applied = []
    per_fsync = []
    written = []
    for node_frame in frame.nodes:
        rates = node_frame.rates if node_frame.fresh else None
        if rates is None:
            applied.append(nan)
            per_fsync.append(nan)
            written.append(nan)
            continue
        applied.append(rates.applied_per_s if node_frame.knows("wal") else nan)
        entries = rates.shown_entries_per_fsync
        per_fsync.append(without_fsync if entries is None else entries)
        written.append(rates.shown_bytes_per_s)
    return array("f", applied), array("f", per_fsync), array("f", written)


def _group_state(frame: ClusterFrame, group: int) -> tuple[int, int, int | None]:
    """Return a group's leader (0: none), term, and commit index (None: unknown)."""
    serving = frame.serving()  # of a system with several services, the one that serves clients
    commit = None if serving.is_leader_unknown(group) else highest(serving, "commit", group)
    return serving.leader(group) or 0, highest(serving, "term", group) or 0, commit


class History:
    """Samples in the order of time, for ten minutes at most."""

    def __init__(self, samples: Iterable[Sample] = ()) -> None:
        self._samples: list[Sample] = []
        for sample in samples:
            self._add(sample)

    def add(self, frame: ClusterFrame) -> None:
        """Add a frame. It is ignored if it is not newer than the last one."""
        self._add(sample_of(frame))

    def put_before(self, samples: Iterable[Sample]) -> None:
        """Add samples from before the oldest one. Others are ignored."""
        kept = self._samples
        self._samples = []
        for sample in samples:
            if not kept or sample.unix_ms < kept[0].unix_ms:
                self._add(sample)
        for sample in kept:
            self._add(sample)

    def _add(self, sample: Sample) -> None:
        """Append a sample unless it is out of order, and record each group's highest commit index."""
        highest_before: tuple[int, ...] = ()
        if self._samples:
            previous = self._samples[-1]
            if sample.unix_ms <= previous.unix_ms:
                return
            sample = _following(previous, sample)  # shares memory with `previous`
            highest_before = previous.high
        high = tuple(
            max(commit or 0, highest_before[group] if group < len(highest_before) else 0)
            for group, (_, _, commit) in enumerate(sample.groups)
        )
        self._samples.append(sample._replace(high=high))
        self._drop_old()

    def _drop_old(self) -> None:
        """Drop the oldest samples beyond `SAMPLES_MAX`, and from time to time those older than `WINDOW_MS`."""
        samples = self._samples
        oldest_ms = samples[-1].unix_ms - WINDOW_MS
        is_age_check_due = len(samples) % _AGE_CHECK_SAMPLES == 0
        if len(samples) > SAMPLES_MAX or (is_age_check_due and samples[0].unix_ms < oldest_ms):
            keep_from = bisect_left(samples, oldest_ms, key=_time_ms)
            del samples[: max(keep_from, len(samples) - SAMPLES_MAX)]

    def __len__(self) -> int:
        """Return the number of samples."""
        return len(self._samples)

    @property
    def newest_ms(self) -> int | None:
        """The time of the newest sample; None without samples."""
        return self._samples[-1].unix_ms if self._samples else None

    def between(self, start_ms: int, end_ms: int) -> Sequence[Sample]:
        """Return the samples after one time and up to another."""
        first = bisect_right(self._samples, start_ms, key=_time_ms)
        return self._samples[first : bisect_right(self._samples, end_ms, key=_time_ms)]

    def at(self, unix_ms: int) -> Sample | None:
        """Return the newest sample at or before a time."""
        index = bisect_right(self._samples, unix_ms, key=_time_ms)
        return self._samples[index - 1] if index else None

    def series(self, unix_ms: int, step_ms: int, steps: int) -> list[Sample]:
        """Return `steps` samples for a chart, `step_ms` apart, up to `unix_ms`; empty ones where nothing is known.

        Their times are multiples of `step_ms`, so the chart moves by whole cells.
        """
        end = unix_ms - unix_ms % step_ms
        found = []
        for moment in range(end - (steps - 1) * step_ms, end + 1, step_ms):
            sample = self.at(moment)
            is_known = sample is not None and sample.unix_ms >= moment - STALE_MS
            found.append(sample if sample and is_known else Sample(moment, ()))
        return found

    def lag(self, commit: int, group: int, unix_ms: int) -> Lag | None:
        """Return how far behind its group a node with the commit index `commit` is at `unix_ms`, as a time.

        The group passed `commit` between two samples. The earlier one gives an upper bound, and the later one a
        lower bound. None if no node is known to be ahead.
        """
        if group >= GROUPS_KEPT_MAX:
            return None
        end = bisect_right(self._samples, unix_ms, key=_time_ms)
        # Find the first sample in which the group had committed more than `commit`.
        index = bisect_right(self._samples, commit, hi=end, key=lambda sample: _high(sample, group))
        if index == end:
            return None
        reported_ms = unix_ms - self._samples[end - 1].age_ms
        surely_ms = reported_ms - self._samples[index].reported_ms
        if index == 0:  # there is no earlier sample, so only the lower bound is known
            return Lag(surely_ms, True, surely_ms)
        return Lag(reported_ms - self._samples[index - 1].reported_ms, False, surely_ms)

    def commit_rate(self, group: int, unix_ms: int) -> float | None:
        """Return a group's commits per second over the last second; None if unknown."""
        if group >= GROUPS_KEPT_MAX:
            return None
        new = self.at(unix_ms)
        old = self.at(unix_ms - RATE_WINDOW_MS)
        if new is None or old is None or new.reported_ms <= old.reported_ms:
            return None
        if new.unix_ms < unix_ms - STALE_MS:
            return None  # nothing was reported for a while, so its rate is unknown
        after = _high_or_none(new, group)
        before = _high_or_none(old, group)
        if after is None or before is None:
            return None
        return max(0, after - before) * 1000 / (new.reported_ms - old.reported_ms)

    def leaderless_before(self, unix_ms: int, group: int) -> int | None:
        """Return the start of the time without a leader that lasted until just before `unix_ms`.

        It looks back one minute at most. None if the group had a leader then, or if that is unknown.
        """
        since = None
        for sample in reversed(self.between(unix_ms - 60_000, unix_ms - 1)):
            # Stop at a sample that lacks the group, has a leader for it, or cannot tell.
            if group >= len(sample.groups) or sample.groups[group][0] or group in sample.unknown:
                break
            since = sample.unix_ms
        return since


def _following(previous: Sample, sample: Sample) -> Sample:
    """Prepare a sample to be stored after `previous`.

    To save memory, equal tuples are shared, and histograms are kept once a second. A node without
    a new fsync keeps its previous entries per fsync.
    """
    if previous.unix_ms // 1000 == sample.unix_ms // 1000:
        sample = sample._replace(syncs=())
    if previous.members == sample.members:
        pairs = zip(sample.per_fsync, previous.per_fsync, strict=False)
        per_fsync = [old if new == _IDLE and old >= 0 else new for new, old in pairs]
        sample = sample._replace(members=previous.members, per_fsync=array("f", per_fsync))
    if len(previous.groups) == len(sample.groups):
        states = zip(previous.groups, sample.groups, strict=True)
        sample = sample._replace(groups=tuple(old if old == new else new for old, new in states))
    return sample


def _time_ms(sample: Sample) -> int:
    """Return a sample's time, as the key for bisection."""
    return sample.unix_ms


def _high(sample: Sample, group: int) -> int:
    """Return the highest commit index of a group up to this sample; 0 for a group without a history."""
    return sample.high[group] if group < len(sample.high) else 0


def _high_or_none(sample: Sample, group: int) -> int | None:
    """Return the highest commit index of a group; None if the sample does not know its commit index."""
    known = group < len(sample.groups) and sample.groups[group][2] is not None
    return sample.high[group] if known else None
