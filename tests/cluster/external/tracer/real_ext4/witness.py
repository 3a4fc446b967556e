"""Asks the watcher and the ext4-like model whether a cut can leave a given state.

This file only guesses an outcome from the state. The product completes it and applies it, and the result must be equal.
"""

import subprocess

from cluster.external.tracer import tree
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.journal import FIRST_MODEL
from cluster.external.tracer.outcomes import Outcome
from cluster.external.tracer.records import SYNC_KINDS
from tests.cluster.external.tracer.real_ext4.programs import PAGE, SETUP, TIMERS, text_of
from tests.cluster.external.tracer.rig import contents

SECTOR = 512


class Watched:
    """One run of a program under the watcher."""

    def __init__(self, home, runner, steps, version=2):
        self._home, root = home, home / "root"
        root.mkdir(parents=True)
        subprocess.run([runner], input=text_of(SETUP).encode(), cwd=root, check=True)
        self._before = {}  # by the number of an operation: the inode and the content of each path
        self._pendings = []  # just before each sync, and at the end
        disk = Disk(root, home / "side")
        if version == 1:
            (disk.side / FIRST_MODEL).touch()

        def look(number, is_last):
            self._before[number] = {
                x: (tree.inode_at(root / x), y) for x, y in contents(root).items()
            }
            if is_last:
                self._pendings.append((number, disk.pending().freeze(home / str(number))))

        disk.hook = lambda operation: look(operation.number, operation.kind in SYNC_KINDS)
        try:
            child = disk.start([runner], cwd=root, stdin=subprocess.PIPE)
            child.communicate(text_of(x for x in steps if x.verb not in TIMERS).encode())
        finally:
            disk.close()
        assert child.returncode == 0
        look(max(self._before, default=0) + 1, is_last=True)

    def allows(self, syncs, state):
        """Tell whether the model has a state while so many syncs have ended."""
        now, pending = self._pendings[syncs]
        ends = [change.number for change in pending.changes if change.kind != "write"]
        for end in (now, *reversed(ends)):  # where ext4's journal ends
            if self._before[end].keys() == state.keys():
                wish = self._guess(pending, end, {x for x in ends if x >= end}, state)
                pending.copy(pending.complete(wish, "ext4"), self._home / "copy")
                found = contents(self._home / "copy")
                tree.remove(self._home / "copy")
                if found == state:
                    return True
        return False

    def _guess(self, pending, end, dropped, state):
        torn, short, zeroed = set(), set(), set()
        for path, (inode, _) in self._before[end].items():
            changes = [note.operation for note in pending.notes.files.get(inode, ())]
            if not changes or (found := state[path]) is None:
                continue
            sized = max(
                (x.number for x in changes if x.kind != "write" and x.number < end), default=0
            )
            for change in changes:
                if change.number > sized and change.offset + change.size > len(found):
                    short.add((change.number, len(found) - change.offset))
            for sector in range(-(-len(found) // SECTOR)):
                count = self._reached(changes, end, sector * SECTOR, found)
                zeroed.update((change.number, sector) for change in changes[:count])
                torn.update((change.number, sector) for change in changes[count:])
        return Outcome(*map(frozenset, (dropped, torn, short, zeroed)))

    def _reached(self, changes, end, low, found):
        """Return the greatest number of changes after which a sector looks as it was found."""
        wanted, best = found[low : low + SECTOR], 0
        for count, last in enumerate([None, *changes]):
            if last and last.number >= end and last.growth < 0 and last.size <= low - low % PAGE:
                break  # a lost truncation has freed the page
            number = min(x for x in self._before if x > last.number) if last else changes[0].number
            version = dict(self._before[number].values())[changes[0].inode]
            cuts = [x.size for x in changes[count:] if x.growth < 0 and x.number < end]
            version = version[: min(cuts, default=None)][low : low + len(wanted)]
            best = count if version.ljust(len(wanted), b"\0") == wanted else best
        return best
