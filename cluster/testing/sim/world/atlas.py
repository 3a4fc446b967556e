"""Decides which disks may be damaged, and where, so that enough good copies are left.

Theory of operation. A crash or a power cut may hit every node, because each disk still holds a valid log
afterwards. Damage is different: it destroys copies. A cluster of n nodes promises nothing if more than
(n-1)//2 copies are destroyed. So only a minority of the nodes is damaged in one run. A damaged node must
either notice the damage and stay out, or no longer need the damaged data. Then it never votes as if it had
forgotten something, and every quorum of the other nodes has a copy of all committed entries.

**Where a bit may flip.** After a crash, a log can't distinguish damage in its last flush from a torn tail
(docs/explanation/durability.md). It cuts the tail, and acknowledged data with it. Every log of this kind does that. So bits
flip only before `Recovered.proved`: there, a later intact frame proves that the data was durable. In a
snapshot any bit may flip, because the header, each chunk and the trailer have a CRC.

**Whose minority.** While the members change, a group may need a majority of the old voters, of the new ones, or
of both. `voters` has every such set, and damage may hit only a minority of each. When the change is complete,
only the new set counts (`cluster.testing.sim.world.members`).

Swapping two directories destroys nothing, and they are swapped back later. So it does not count as damage.
But nothing is damaged while a directory is in the wrong place.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field

from cluster.testing.sim.world.disk import SimDisk
from cluster.testing.sim.world.node import LOG_DIRECTORY
from node.raft.types import NodeId
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal import CorruptLogError, recover
from wal.faults.draws import Stream
from wal.filesystem import ReadFilesystem
from wal.frame import FRAME_BYTES_MIN
from wal.reader import Stop, read_frames
from wal.segment import position_at, segment_name

_SNAPSHOT_PERMILLE = 300


@dataclass(frozen=True, slots=True)
class Flip:
    """A flipped bit, and the value that its byte has since then."""

    path: str
    offset: int
    value: int


@dataclass(slots=True)
class FaultAtlas:
    """Everything that was damaged so far. `voters`: each set of voters that a group may have now."""

    voters: list[Sequence[NodeId]]
    flips: dict[NodeId, list[Flip]] = field(default_factory=dict)
    """Nodes whose disks have flipped bits."""
    wiped: set[NodeId] = field(default_factory=set)
    swapped: set[NodeId] = field(default_factory=set)
    """Nodes that have another node's directory now."""

    @property
    def damaged(self) -> set[NodeId]:
        """Nodes whose copies no longer count for a quorum."""
        return self.wiped | set(self.flips)

    def may_damage(self, node: NodeId, also: Sequence[NodeId] = ()) -> bool:
        """Tell whether enough good copies remain without this node's, and without those of `also`."""
        if node in self.swapped or node in self.wiped:
            return False
        damaged = self.damaged.union([node], also)
        return all(_is_minority(damaged, part, len(part)) for part in self.voters)

    def is_sound(self, kept: Sequence[NodeId], count: int) -> bool:
        """Tell whether `count` voters, of which only `kept` may be damaged, have enough good copies."""
        return _is_minority(self.damaged, kept, count)

    def may_swap(self, node: NodeId) -> bool:
        """Tell whether a node's directory can be swapped: it is undamaged and its own."""
        return node not in self.swapped and node not in self.damaged

    def is_hurt(self, node: NodeId) -> bool:
        """Tell whether a node has a reason to refuse its start."""
        return node in self.swapped or node in self.damaged

    def unnoticed(self, node: NodeId, disk: SimDisk) -> Flip | None:
        """Return a flipped bit that the next start reads: in the log, or in the newest snapshots."""
        flips = self.flips.get(node, ())
        if not flips:
            return None
        snapshots = disk.listdir(SNAPSHOT_DIRECTORY)
        newest = {name.partition("-")[0]: name for name in snapshots if name.endswith(".snap")}
        read = {f"{SNAPSHOT_DIRECTORY}/{name}" for name in newest.values()}
        for flip in flips:
            is_read = flip.path.startswith(LOG_DIRECTORY) or flip.path in read
            if is_read and _holds(disk, flip):
                return flip
        return None


def _is_minority(damaged: Collection[NodeId], nodes: Sequence[NodeId], count: int) -> bool:
    return sum(node in damaged for node in nodes) <= (count - 1) // 2


def _holds(disk: SimDisk, flip: Flip) -> bool:
    """Tell whether a byte still has the value that a flip gave it."""
    return disk.exists(flip.path) and disk.read(flip.path)[flip.offset :][:1] == bytes([flip.value])


def turn_bits(disk: SimDisk, count: int, stream: Stream, before: Sequence[Flip] = ()) -> list[Flip]:
    """Flip up to `count` bits where the next start can detect them; return them.

    Fewer if little is stored. No byte is flipped twice, nor one of `before`: the second flip could
    repair it.
    """
    try:
        at_rest = disk.at_rest()
        places = list(provable_frames(at_rest))
    except CorruptLogError:
        return []  # it has flipped bits already
    files = [name for name in at_rest.listdir(SNAPSHOT_DIRECTORY) if name.endswith(".snap")]
    flips: list[Flip] = []
    for _ in range(count):
        if files and (not places or stream.chance(_SNAPSHOT_PERMILLE)):
            path = f"{SNAPSHOT_DIRECTORY}/{stream.pick(files)}"
            with closing(at_rest.open_read(path)) as file:
                offset = stream.below(file.size())
        elif places:
            path, start, length = stream.pick(places)
            offset = start + stream.below(length)
        else:
            break
        bit = stream.below(8)
        turned = any((flip.path, flip.offset) == (path, offset) for flip in (*before, *flips))
        if not turned and disk.is_settled(path, offset):
            disk.flip(path, offset, 1 << bit)
            flips.append(Flip(path, offset, disk.read(path)[offset]))
    return flips


def provable_frames(files: ReadFilesystem) -> Iterator[tuple[str, int, int]]:
    """Yield path, offset and length of every frame that a later frame proves durable."""
    found = recover(files, LOG_DIRECTORY)
    for number in sorted(found.segments):
        path = f"{LOG_DIRECTORY}/{segment_name(number)}"
        with closing(files.open_read(path)) as file:
            for frame in read_frames(file, number, Stop()):
                length = FRAME_BYTES_MIN + len(frame.body)
                if frame.position + length > found.proved:
                    return
                yield path, frame.position - position_at(number, 0), length
