"""Programs for the real kernel: seeded random ones, and one for each rule of the ext4-like model.

Two verbs are what the kernel's timers may do at any moment, so the watcher never sees them: `commit` commits the
journal, and `writeback` starts to write some pages of a file.
"""

import random
from typing import NamedTuple

PAGE = 4096
TIMERS = ("commit", "writeback")
SYNCS = ("fsync", "fdatasync", "syncfs", "dsync")
STEPS = 16


class Step(NamedTuple):
    verb: str
    path: str = "."
    other: str = "-"
    offset: int = 0
    size: int = 0
    letter: int = 0


def text_of(steps):
    return "".join(" ".join(map(str, step)) + "\n" for step in steps)


def write(path, offset, size, letter="n"):
    return Step("write", path, offset=offset, size=size, letter=ord(letter))


SETUP = [
    Step("mkdir", "dir"),
    *(Step("create", path) for path in ("small", "page", "dir/large")),
    write("small", 0, 100, "o"),
    write("page", 0, PAGE, "p"),
    write("dir/large", 0, 9000, "q"),
]
COMMIT = Step("commit")
NEW = [Step("create", "new"), write("new", 0, 1000)]


class Rule(NamedTuple):
    """A program, and what a cut must leave of some paths at least once after so many syncs. None: no such path."""

    steps: list
    leaves: dict
    syncs: int = 0


RULES = {
    "an overwrite tears at a sector": Rule(
        [write("page", 0, 1024), Step("fsync", "page")],
        {"page": b"p" * 512 + b"n" * 512 + b"p" * 3072},
    ),
    "a later overwrite overtakes an earlier one": Rule(
        [write("small", 0, 100), write("page", 0, PAGE), Step("fsync", "page")],
        {"small": b"o" * 100, "page": b"n" * PAGE},
    ),
    "an overwrite overtakes a name": Rule(
        [Step("create", "new"), write("page", 0, PAGE), Step("fdatasync", "page")],
        {"new": None, "page": b"n" * PAGE},
        syncs=1,
    ),
    "a name overtakes an append": Rule([*NEW, Step("unlink", "page"), COMMIT], {"new": b"", "page": None}),
    "an append ends at a page": Rule(
        [Step("create", "new"), write("new", 0, 6000), Step("writeback", "new", size=PAGE), COMMIT, COMMIT],
        {"new": b"n" * PAGE},
    ),
    "an append into the last block leaves zeros": Rule(
        [write("small", 100, 100), COMMIT], {"small": b"o" * 100 + bytes(100)}
    ),
    "an append into a new block leaves zeros": Rule(
        [*NEW, Step("writeback", "new"), COMMIT], {"new": bytes(1000)}
    ),
    "an overwrite overtakes its own append": Rule(
        [write("small", 50, 100), Step("fsync", "small")], {"small": b"o" * 50 + b"n" * 50}
    ),
    "a header overtakes a greater length": Rule(
        [Step("truncate", "page", size=2 * PAGE), write("page", 0, 4), Step("fsync", "page")],
        {"page": b"n" * 4 + b"p" * 4092},
    ),
    "the zeros of a truncation overtake its length": Rule(
        [Step("truncate", "dir/large", size=100), Step("fsync", "dir/large")],
        {"dir/large": b"q" * 100 + bytes(3996) + b"q" * 4904},
    ),
    "an append lands inside the length before a truncation": Rule(
        [Step("truncate", "page", size=100), write("page", 100, 1000), Step("fsync", "page")],
        {"page": b"p" * 100 + b"n" * 1000 + bytes(2996)},
    ),
    "a rename over a file leaves zeros": Rule(
        [*NEW, Step("rename", "new", "small"), Step("fsync")], {"small": bytes(1000)}
    ),
    "a rename to a free name leaves an empty file": Rule(
        [*NEW, Step("rename", "new", "free"), Step("fsync")], {"free": b""}, syncs=1
    ),
    "an exchange leaves an empty file": Rule(
        [*NEW, Step("exchange", "new", "small"), Step("fsync")], {"small": b""}, syncs=1
    ),
    "fdatasync does not store a rename": Rule(
        [Step("rename", "page", "new"), write("new", 0, PAGE), Step("fdatasync", "new")],
        {"page": b"n" * PAGE},
        syncs=1,
    ),
    "fsync does not store the rename of a directory above": Rule(
        [Step("rename", "dir", "new"), Step("fsync", "new/large")], {"new": None}, syncs=1
    ),
    "fsync does not store a later name of another file": Rule(
        [write("small", 100, 100), COMMIT, Step("create", "new"), Step("fdatasync", "small")],
        {"new": None, "small": b"o" * 100 + b"n" * 100},
        syncs=1,
    ),
}  # fmt: skip


class _File:
    def __init__(self, length):
        self.length, self.is_dirty = length, False


def random_program(seed):
    """Return steps that all succeed after `SETUP`. Each write has its own letter."""
    draws, steps = random.Random(seed), []
    names = {"dir": None, "small": _File(100), "page": _File(PAGE), "dir/large": _File(9000)}
    file = "small"
    while len(steps) < STEPS:
        files = sorted(name for name in names if names[name])
        file = file if file in files and draws.random() < 0.6 else draws.choice(files)
        step = _draw_step(draws, names, file, ord("A") + len(steps))
        _apply(step, names)
        steps.append(step)
        file = step.other if step.other != "-" else step.path
    return steps


def _draw_step(draws, names, file, letter):
    files = sorted(name for name in names if names[name])
    directory = draws.choice([".", *sorted(name for name in names if not names[name])])
    new = f"{directory}/{draws.choice('abcd')}".removeprefix("./")
    other, moved, length = draws.choice(files), draws.choice(sorted(names)), names[file].length
    is_free, differ = new not in names, names[other] is not names[file]
    is_empty = directory != "." and not any(x.startswith(directory + "/") for x in names)
    offset = draws.choice([length, length, 0, draws.randrange(length + 1), length + 5000])
    size = draws.choice([5, 300, 1000, PAGE, 6000])
    some = draws.choice([0, PAGE, draws.randrange(length + 1), draws.randrange(length + 6000)])
    # A synchronous write stores only its own pages, but counts for the whole file.
    verb = "write" if names[file].is_dirty or draws.random() < 0.9 else "dsync"
    choices = [
        (14, Step(verb, file, "-", offset, size, letter)),
        (4, Step("truncate", file, size=some)),
        (1, Step("allocate", file, size=length + size)),
        (3, Step(draws.choice(["fsync", "fdatasync"]), file)),
        (1, Step(draws.choice(["fsync", "fdatasync", "syncfs"]), directory)),
        (3, COMMIT),
        (3, Step("writeback", file, "-", draws.choice([0, 0, PAGE]), draws.choice([0, PAGE]))),
        (3, is_free and Step("create", new)),
        (1, is_free and Step(draws.choice(["mkdir", "link"]), new)),
        (2, is_free and not new.startswith(moved + "/") and Step("rename", moved, new)),
        (3, differ and len(files) > 2 and Step(draws.choice(["rename"] * 3 + ["exchange"]), file, other)),
        (1, len(files) > 2 and Step("unlink", other)),
        (1, is_empty and Step("rmdir", directory)),
    ]  # fmt: skip
    possible = [(weight, step) for weight, step in choices if step]
    step = draws.choices([step for _, step in possible], [weight for weight, _ in possible])[0]
    return Step("link", file, new) if step.verb == "link" else step


def _apply(step, names):
    file = names.get(step.path)
    match step.verb:
        case "write" | "dsync" | "allocate":
            file.length = max(file.length, step.offset + step.size)
            file.is_dirty = step.verb != "dsync"
        case "truncate":
            file.length, file.is_dirty = step.size, True
        case "fsync" | "fdatasync" if file:
            file.is_dirty = False
        case "create" | "mkdir":
            names[step.path] = _File(0) if step.verb == "create" else None
        case "link":
            names[step.other] = file
        case "unlink" | "rmdir":
            del names[step.path]
        case "exchange":
            names[step.path], names[step.other] = names[step.other], file
        case "rename":
            for name in [x for x in names if f"{x}/".startswith(step.path + "/")]:
                names[step.other + name[len(step.path) :]] = names.pop(name)
