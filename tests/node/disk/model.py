"""Holds the watcher against a model, on random programs: `python -m tests.node.disk.model FIRST COUNT`.

The model shares nothing with the watcher. It goes forward, and keeps a picture of all names and files after each
step. It knows for the names, and for each file, the oldest picture that a cut may leave.
"""

import json
import random
import subprocess
import sys
import tempfile
from pathlib import Path, PurePosixPath

from node.disk import tree
from node.disk.disk import Disk
from node.disk.outcomes import Outcome
from tests.node.disk.rig import contents

STEPS = 36
SECTOR = 512
WRITES = ["write", "pwrite", "writev", "pwritev", "sendfile", "append", "append", "append"] * 2
SYNCED_WRITES = ["O_DSYNC", "O_SYNC", "RWF_DSYNC", "msync"]
ROOT = 0


class Model:
    """A file system of numbered things. A name maps to a thing, and `files` has the bytes of the regular ones."""

    def __init__(self):
        self.names = {"old": 1, "dir": 2, "dir/older": 3}
        self.kinds = {ROOT: "dir", 1: "file", 2: "dir", 3: "file"}
        self.files = {1: b"o" * 1300, 3: b"p" * 700}
        self.pictures = [(dict(self.names), dict(self.files))]
        self.synced = {"strict": {"names": 0}, "ext4": {"names": 0}}
        self.name_steps = []  # the step, its directories, its thing, its path
        self.replacements = []  # the step, and the thing that has replaced another
        self.resizes = []  # the step, the thing, its new length
        self.shrinks = []  # likewise

    # ---- what a step does ----

    def take(self, verb, *arguments):
        step = len(self.pictures)
        getattr(self, "_" + verb)(step, *arguments)
        self.pictures.append((dict(self.names), dict(self.files)))

    def _named(self, step, thing, *paths):
        parents = {self.names.get(str(PurePosixPath(path).parent), ROOT) for path in paths}
        self.name_steps.append((step, parents, thing, paths[-1]))

    def _make(self, step, path, kind):
        thing = self.names[path] = len(self.kinds)
        self.kinds[thing] = kind
        if kind == "file":
            self.files[thing] = b""
        self._named(step, thing, path)

    def _create(self, step, path):
        self._make(step, path, "file")

    def _mkdir(self, step, path):
        self._make(step, path, "dir")

    def _symlink(self, step, path):
        self._make(step, path, "symlink")

    def _link(self, step, source, path):
        self.names[path] = self.names[source]
        self._named(step, self.names[path], path)

    def _unlink(self, step, path):
        self._named(step, self.names.pop(path), path)

    _rmdir = _unlink

    def _rename(self, step, source, path):
        self._named(step, self.names[source], source, path)
        if path in self.names:
            self.replacements.append((step, self.names[source]))
        for name in [name for name in self.names if is_within(name, source)]:
            self.names[path + name[len(source) :]] = self.names.pop(name)

    def _exchange(self, step, source, path):
        self._named(step, self.names[source], source, path)
        self.replacements.append((step, self.names[source]))
        self.names[source], self.names[path] = self.names[path], self.names[source]

    def _write(self, step, path, offset, text, how):
        old = self.files[thing := self.names[path]]
        head = old[:offset].ljust(offset, b"\0")
        self.files[thing] = head + text.encode() + old[offset + len(text) :]
        if how in SYNCED_WRITES:
            self._sync(step, path, how)

    def _resize(self, step, path, length, _):
        old = self.files[thing := self.names[path]]
        self.files[thing] = old[:length].ljust(length, b"\0")
        if length != len(old):
            self.resizes.append((step, thing, length))
        if length < len(old):
            self.shrinks.append((step, thing, length))

    def _fail(self, step, path):
        pass

    def _sync(self, step, path, how):
        thing = self.names.get(path, ROOT)
        strict, ext4 = self.synced["strict"], self.synced["ext4"]
        lengths = {len(self.version(thing, at)) for at in range(strict.get(thing, 0), step)}
        if self.kinds[thing] == "dir" or lengths != {len(self.files[thing])}:
            ext4["names"] = step
        strict[thing] = ext4[thing] = step
        for at, parents, named, name in self.name_steps:
            if thing in parents:
                strict["names"] = max(strict["names"], at)
            if thing in parents or named == thing or (how != "outside" and is_below(path, name)):
                ext4["names"] = max(ext4["names"], at)

    # ---- what a cut may leave ----

    def oldest(self, thing, model, names_at):
        steps = [self.synced[model].get(thing, 0)]
        if model == "ext4":
            steps += [at for at, new in self.replacements if new == thing and at <= names_at]
        return max(steps)

    def version(self, thing, step):
        return self.pictures[step][1].get(thing, b"")

    def content(self, thing, step, model, names_at):
        first = max(step, self.oldest(thing, model, names_at))
        content = self.version(thing, first)
        for at, resized, length in self.resizes if model == "ext4" else ():
            if resized == thing and first < at <= names_at:
                content = content[:length].ljust(length, b"\0")
        return content

    def state(self, step, model):
        """Return the directory if all up to a step has reached the disk, and of the rest only what was synced."""
        names_at = max(step, self.synced[model]["names"])
        return {
            name: self.content(thing, step, model, names_at)
            if self.kinds[thing] == "file"
            else {"dir": None, "symlink": "nowhere"}[self.kinds[thing]]
            for name, thing in self.pictures[names_at][0].items()
        }

    def allows(self, found, model):
        for at in range(self.synced[model]["names"], len(self.pictures)):
            names = self.pictures[at][0]
            if names.keys() == found.keys() and all(
                self._allows_thing(thing, found[name], model, at) for name, thing in names.items()
            ):
                return True
        return False

    def _allows_thing(self, thing, found, model, names_at):
        if self.kinds[thing] != "file" or not isinstance(found, bytes):
            return found == {"dir": None, "symlink": "nowhere"}.get(self.kinds[thing], False)
        first = self.oldest(thing, model, names_at)
        steps = range(first, len(self.pictures))
        lengths = steps
        if model == "ext4":  # the length is as old as the names, apart from appends
            resizes = [at for at, resized, _ in self.resizes if resized == thing and at <= names_at]
            lengths = range(max([first, *resizes]), max(first, names_at) + 1)
        for step in lengths:
            before, after = (len(self.version(thing, max(first, at))) for at in (step - 1, step))
            is_half_appended = before < len(found) < after and len(found) % SECTOR == 0
            if (len(found) == after or is_half_appended) and all(
                self._allows_sector(thing, found[low : low + SECTOR], low, steps, step)
                for low in range(0, len(found), SECTOR)
            ):
                return True
        return False

    def _allows_sector(self, thing, found, low, steps, length_at):
        """A sector has one of its versions, but nothing that a stored truncation has removed."""
        for step in steps:
            cuts = [n for at, cut, n in self.shrinks if cut == thing and step < at <= length_at]
            version = self.version(thing, step)[: min(cuts, default=None)]
            if version[low : low + len(found)].ljust(len(found), b"\0") == found:
                return True
        return False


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
    text = "".join(draws.choices("ABCDEFGHIJKLMNOP", k=draws.choice([5, 200, 1400])))
    if how == "msync":
        offset, text = length // 3, text[: length // 2]
    shorter = draws.choice(["truncate", "ftruncate", "O_TRUNC"])
    is_empty = directory != "." and not any(is_below(name, directory) for name in model.names)
    moved = draws.choice(sorted(model.names))
    choices = [
        (16, text and ["write", file, offset, text, how]),
        (4, ["resize", file, 0 if shorter == "O_TRUNC" else draws.randrange(2000), shorter]),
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
    sectors = [(change.number, n) for change in changes for n in pending.sectors(change)]
    return Outcome(
        frozenset(change.number for change in changes if draws.random() < 0.1),
        frozenset(sector for sector in sectors if draws.random() < 0.1),
        frozenset((x.number, draws.randrange(1400)) for x in changes if draws.random() < 0.1),
    )


def check(seed, home):
    """Run one program, in every fourth case under two watchers in turn. Raises AssertionError."""
    draws = random.Random(seed)
    model, steps = draw_program(draws)
    (home / "root/dir").mkdir(parents=True)
    for name, content in Model().state(0, "strict").items():
        if content is not None:
            (home / "root" / name).write_bytes(content)
    half = draws.randrange(STEPS) if seed % 4 == 1 else 0
    if half:
        run_steps(home, steps[:half])
    disk = run_steps(home, steps[half:])
    assert contents(disk.root) == model.state(STEPS, "strict"), "the program did something else"
    pending = disk.pending().freeze(home / "frozen") if seed % 2 else disk.pending()

    def left_by(outcome):
        pending.copy(outcome, home / "copy")
        found = contents(home / "copy")
        tree.remove(home / "copy")
        return found

    numbers = [change.number for change in pending.changes]
    found = [left_by(Outcome(frozenset(numbers[at:]))) for at in range(len(numbers) + 1)]
    wanted = [model.state(step, "strict") for step in range(STEPS + 1)]
    assert all(state in wanted for state in found), "a cut leaves a state that never existed"
    assert all(state in found for state in wanted), "no cut leaves a state that is possible"
    assert left_by(pending.lose_all("ext4")) == model.state(0, "ext4"), "ext4 keeps something else"
    for name in ("strict", "ext4") * 6:
        for outcome in (
            pending.draw(draws.getrandbits(32), name),
            pending.complete(draw_wish(draws, pending), name),
        ):
            assert pending.complete(outcome, name) == outcome, f"{outcome} is not complete"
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
