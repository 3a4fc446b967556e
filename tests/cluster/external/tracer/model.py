"""Holds the watcher against a model, on random programs: `python -m tests.cluster.external.tracer.model FIRST COUNT`.

The model shares nothing with the watcher. It goes forward, and keeps a picture of all files after each step, and what
each step did to the entries of directories. It knows which steps a sync has stored.
"""

import json
import random
import subprocess
import sys
import tempfile
from pathlib import Path, PurePosixPath

from cluster.external.tracer import tree
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.losses import written_sectors
from cluster.external.tracer.outcomes import Outcome
from tests.cluster.external.tracer.rig import contents

STEPS = 36
SECTOR, PAGE = 512, 4096
OTHERS = {"dir": None, "symlink": "nowhere"}
WRITES = ["write", "pwrite", "writev", "pwritev", "sendfile", "append", "append", "append"] * 2
SYNCED_WRITES = ["O_DSYNC", "O_SYNC", "RWF_DSYNC", "msync"]
ROOT = 0


class Model:
    """A file system of numbered things. A name maps to a thing, and `files` has the bytes of the regular ones."""

    def __init__(self):
        self.names = {"old": 1, "dir": 2, "dir/older": 3}
        self.kinds = {ROOT: "dir", 1: "file", 2: "dir", 3: "file"}
        self.files = {1: b"o" * 1300, 3: b"p" * 4700}
        self.first_entries = {(ROOT, "old"): 1, (ROOT, "dir"): 2, (2, "older"): 3}
        self.pictures = [dict(self.files)]
        self.synced = {}  # by thing: the step up to which its data is stored
        self.stored = set()  # the steps whose names are stored
        self.committed = 0  # the step up to which ext4's journal is stored
        self.changes = {}  # by step: the entries that it sets, to a thing or to None
        self.needs = {}  # by step: the earlier ones without which it cannot be stored
        self.touches = []  # the step, a thing whose inode it changes, and whether fdatasync commits that
        self.unlinks = []  # the step, and the thing that has lost a name
        self.flushes = []  # the step, and the thing whose length it stores on ext4
        self.new_pages = []  # the step, and the thing that got one by a write
        self.resizes = []  # the step, the thing, its old length, its new length

    # ---- what a step does ----

    def take(self, verb, *arguments):
        step = len(self.pictures)
        getattr(self, "_" + verb)(step, *arguments)
        self.pictures.append(dict(self.files))

    def _named(self, step, new, removed=None):
        """`new` has the thing for each path that changes."""
        paths = {PurePosixPath(path): thing for path, thing in new.items()}
        entries = {(self.names.get(str(x.parent), ROOT), x.name): paths[x] for x in paths}
        self.needs[step] = {
            at
            for at, earlier in self.changes.items()
            if earlier.keys() & entries.keys()
            or removed in {directory for directory, _ in earlier}
            or (at, removed) in self.unlinks
        }
        self.changes[step] = entries
        self.touches += [(step, thing, False) for thing in new.values() if thing]
        if removed:
            self.unlinks.append((step, removed))

    def _make(self, step, path, kind):
        thing = self.names[path] = len(self.kinds)
        self.kinds[thing] = kind
        if kind == "file":
            self.files[thing] = b""
        self._named(step, {path: thing})
        self.touches.append((step, thing, True))

    def _create(self, step, path):
        self._make(step, path, "file")

    def _mkdir(self, step, path):
        self._make(step, path, "dir")

    def _symlink(self, step, path):
        self._make(step, path, "symlink")

    def _link(self, step, source, path):
        self.names[path] = self.names[source]
        self._named(step, {path: self.names[path]})

    def _unlink(self, step, path):
        self.touches.append((step, self.names[path], False))
        self._named(step, {path: None}, self.names.pop(path))

    _rmdir = _unlink

    def _rename(self, step, source, path):
        thing = self.names[source]
        self._named(step, {source: None, path: thing}, self.names.get(path))
        is_delayed = any(x == thing and at > self.synced.get(x, 0) for at, x in self.new_pages)
        if path in self.names and is_delayed:
            self.flushes.append((step, thing))
        for name in [name for name in self.names if is_within(name, source)]:
            self.names[path + name[len(source) :]] = self.names.pop(name)

    def _exchange(self, step, source, path):
        self.names[source], self.names[path] = self.names[path], self.names[source]
        self._named(step, {name: self.names[name] for name in (source, path)})

    def _write(self, step, path, offset, text, how):
        old = self.files[thing := self.names[path]]
        head = old[:offset].ljust(offset, b"\0")
        new = self.files[thing] = head + text.encode() + old[offset + len(text) :]
        if len(new) > len(old):
            self.touches.append((step, thing, True))
        if rounded(len(new), PAGE) > rounded(len(old), PAGE):
            self.new_pages.append((step, thing))
        if how in SYNCED_WRITES:
            self._sync(step, path, how)

    def _resize(self, step, path, length, _):
        old = self.files[thing := self.names[path]]
        self.files[thing] = old[:length].ljust(length, b"\0")
        if length != len(old):
            self.resizes.append((step, thing, len(old), length))
            self.touches.append((step, thing, True))

    def _fail(self, step, path):
        pass

    def _sync(self, step, path, how):
        thing = self.names.get(path, ROOT)
        self.synced[thing] = step
        if self.kinds[thing] == "dir":
            self.committed = step
        for at, touched, is_vital in self.touches:
            if touched == thing and (is_vital or how in ("fsync", "outside", "O_SYNC")):
                self.committed = max(self.committed, at)
        for at, entries in reversed(self.changes.items()):
            if at in self.stored or thing in {directory for directory, _ in entries}:
                self.stored |= {at, *self.needs[at]}

    # ---- what a cut may leave ----

    def version(self, thing, step):
        return self.pictures[step].get(thing, b"")

    def tree(self, steps):
        """Return the thing of each path if the names of these steps are stored."""
        entries = dict(self.first_entries)
        for step in sorted(steps):
            entries |= self.changes[step]
        found, waiting = {}, [(ROOT, "")]
        while waiting:
            directory, prefix = waiting.pop()
            for (parent, name), thing in entries.items():
                if parent == directory and thing:
                    found[prefix + name] = thing
                    waiting.append((thing, f"{prefix}{name}/"))
        return found

    def up_to(self, step):
        return {at for at in self.changes if at <= step}

    def _shown(self, steps, content):
        return {
            name: content(thing) if self.kinds[thing] == "file" else OTHERS[self.kinds[thing]]
            for name, thing in self.tree(steps).items()
        }

    def state(self, step):
        """Return the directory if all up to a step has reached the disk, and of the rest only what was synced."""
        return self._shown(
            self.up_to(step) | self.stored,
            lambda thing: self.version(thing, max(step, self.synced.get(thing, 0))),
        )

    def least_on_ext4(self):
        def content(thing):
            first = self.synced.get(thing, 0)
            last = self._oldest_length(thing, self.committed)
            lengths = [len(self.version(thing, step)) for step in range(first, last + 1)]
            return self.version(thing, first)[: min(lengths)].ljust(lengths[-1], b"\0")

        return self._shown(self.up_to(self.committed), content)

    def _oldest_length(self, thing, names_at):
        steps = [at for at, x, *_ in self.resizes + self.flushes if x == thing and at <= names_at]
        return max([self.synced.get(thing, 0), *steps])

    def _strict_choices(self):
        choices = [set()]
        for step in self.changes:
            kept = [steps | {step} for steps in choices if self.needs[step] <= steps]
            choices = kept if step in self.stored else choices + kept
        return choices

    def allows(self, found, model):
        if model == "ext4":
            choices = [(self.up_to(at), at) for at in range(self.committed, len(self.pictures))]
        else:
            choices = [(steps, None) for steps in self._strict_choices()]
        for steps, at in choices:
            names = self.tree(steps)
            if names.keys() == found.keys() and all(
                self._allows_thing(thing, found[name], at) for name, thing in names.items()
            ):
                return True
        return False

    def _allows_thing(self, thing, found, names_at):
        """`names_at` is where ext4's journal ends, or None in the strict model."""
        if self.kinds[thing] != "file" or not isinstance(found, bytes):
            return found == OTHERS.get(self.kinds[thing], False)
        first = self.synced.get(thing, 0)
        lengths, unit = range(first, len(self.pictures)), SECTOR
        if names_at is not None:  # the length is as old as the names, apart from appends
            lengths = range(self._oldest_length(thing, names_at), max(first, names_at) + 1)
            unit = PAGE
        for step in lengths:
            before, after = (
                len(self.version(thing, max(lengths[0], at))) for at in (step - 1, step)
            )
            is_half_appended = before < len(found) < after and len(found) % unit == 0
            if (len(found) == after or is_half_appended) and all(
                self._allows_sector(thing, found[low : low + SECTOR], low, step)
                for low in range(0, len(found), SECTOR)
            ):
                return True
        return False

    def _allows_sector(self, thing, found, low, length_at):
        """A sector has one of its versions, without what a stored truncation has removed, and before a lost one frees it."""
        shrinks = [(at, new) for at, x, old, new in self.resizes if x == thing and new < old]
        for step in range(self.synced.get(thing, 0), len(self.pictures)):
            if any(length_at < at <= step and rounded(new, PAGE) <= low for at, new in shrinks):
                break
            cuts = [new for at, new in shrinks if step < at <= length_at]
            version = self.version(thing, step)[: min(cuts, default=None)]
            if version[low : low + len(found)].ljust(len(found), b"\0") == found:
                return True
        return False


def rounded(length, unit):
    return length + -length % unit


def is_below(path, top):
    return path.startswith(top + "/")


def is_within(path, top):
    return path == top or is_below(path, top)


def draw_step(draws, model):
    """Return a step that will succeed, or None."""
    of_kind = {
        kind: sorted(name for name, thing in model.names.items() if model.kinds[thing] == kind)
        for kind in ("file", "dir", "symlink")
    }
    directory = draws.choice([".", ".", *of_kind["dir"]])
    new = str(PurePosixPath(directory, draws.choice("abcd")))
    is_free = new not in model.names
    if not of_kind["file"]:
        return ["create", new] if is_free else None
    file, other = draws.choice(of_kind["file"]), draws.choice(of_kind["file"])
    differ, length = model.names[file] != model.names[other], len(model.files[model.names[file]])
    how = draws.choice(WRITES + SYNCED_WRITES)
    offset = length if how == "append" else draws.randrange(length + 300)
    text = "".join(draws.choices("ABCDEFGHIJKLMNOP", k=draws.choice([5, 200, 1400, 4200])))
    if how == "msync":
        offset, text = length // 3, text[: length // 2]
    shorter = draws.choice(["truncate", "ftruncate", "O_TRUNC"])
    is_empty = directory != "." and not any(is_below(name, directory) for name in model.names)
    moved = draws.choice(sorted(model.names))
    choices = [
        (16, text and ["write", file, offset, text, how]),
        (4, ["resize", file, 0 if shorter == "O_TRUNC" else draws.randrange(6000), shorter]),
        (2, ["sync", file, draws.choice(["fsync", "fdatasync", "outside"])]),
        (1, ["sync", directory, "fsync"]),
        (1, ["fail", file]),
        (3, is_free and ["create", new]),
        (1, is_free and [draws.choice(["mkdir", "mkdir", "symlink"]), new]),
        (2, is_free and ["link", file, new]),
        (2, is_free and not is_within(new, moved) and ["rename", moved, new]),
        (2, differ and [draws.choice(["rename", "rename", "exchange"]), file, other]),
        (2, ["unlink", draws.choice(of_kind["file"] + of_kind["symlink"])]),
        (2, is_empty and ["rmdir", directory]),
    ]
    return draws.choices([step for _, step in choices], [weight for weight, _ in choices])[0]


def draw_program(draws):
    model, steps = Model(), []
    while len(steps) < STEPS:
        if step := draw_step(draws, model):
            model.take(*step)
            steps.append([draws.randrange(3), *step])
    return model, steps


def run_steps(home, steps):
    disk = Disk(home / "root", home / "side")
    try:
        command = [sys.executable, "-IS", Path(__file__).with_name("steps.py")]
        child = disk.start(command, cwd=disk.root, stdin=subprocess.PIPE)
        child.communicate(json.dumps(steps).encode())
        if child.returncode:
            raise RuntimeError("the program has failed")
    finally:
        disk.close()
    return disk


def draw_wish(draws, pending):
    """Return any outcome, without regard for what is possible."""
    changes = pending.changes
    sectors = [(change.number, n) for change in changes for n in written_sectors(change)]
    return Outcome(
        frozenset(change.number for change in changes if draws.random() < 0.1),
        frozenset(sector for sector in sectors if draws.random() < 0.1),
        frozenset((x.number, draws.randrange(1400)) for x in changes if draws.random() < 0.1),
        frozenset((x.number, n) for x in changes for n in range(12) if draws.random() < 0.7),
    )


def check(seed, home):
    """Run one program, in every fourth case under two watchers in turn. Raises AssertionError."""
    draws = random.Random(seed)
    model, steps = draw_program(draws)
    (home / "root/dir").mkdir(parents=True)
    for name, content in Model().state(0).items():
        if content is not None:
            (home / "root" / name).write_bytes(content)
    half = draws.randrange(STEPS) if seed % 4 == 1 else 0
    if half:
        run_steps(home, steps[:half])
    disk = run_steps(home, steps[half:])
    assert contents(disk.root) == model.state(STEPS), "the program did something else"
    pending = disk.pending().freeze(home / "frozen") if seed % 2 else disk.pending()

    def left_by(outcome):
        pending.copy(outcome, home / "copy")
        found = contents(home / "copy")
        tree.remove(home / "copy")
        return found

    numbers = [change.number for change in pending.changes]
    found = [left_by(Outcome(frozenset(numbers[at:]))) for at in range(len(numbers) + 1)]
    wanted = [model.state(step) for step in range(STEPS + 1)]
    assert all(state in wanted for state in found), "a cut leaves a state that never existed"
    assert all(state in found for state in wanted), "no cut leaves a state that is possible"
    assert left_by(pending.lose_all("ext4")) == model.least_on_ext4(), "ext4 keeps something else"
    for name in ("strict", "ext4") * 6:
        for outcome in (
            pending.draw(draws.getrandbits(32), name),
            pending.complete(draw_wish(draws, pending), name),
        ):
            assert pending.complete(outcome, name) == outcome, f"{outcome} is not complete"
            assert pending.complete(outcome) == outcome, f"the strict model lacks {outcome}"
            assert name == "strict" or not pending.needs_strict(outcome)
            kind = "strict" if pending.needs_strict(outcome) else "ext4"
            assert model.allows(left_by(outcome), kind), f"{outcome} is impossible on {kind}"
    last = draws.getrandbits(32)
    on_a_copy = left_by(pending.draw(last, "strict"))
    disk.cut(last, "strict")
    assert contents(disk.root) == on_a_copy, "a cut in place differs from the cut on a copy"
    assert not disk.pending().changes
    assert not list((disk.side / "removed").iterdir())


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    for seed in range(first, first + count):
        with tempfile.TemporaryDirectory() as scratch:
            try:
                check(seed, Path(scratch))
            except AssertionError as error:
                sys.exit(f"the model disagrees at seed {seed}: {error}")
