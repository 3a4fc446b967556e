"""A fault at one chosen operation. A real full tmpfs is the oracle for a full disk."""

import json
import random
import subprocess
import sys
from collections import Counter
from contextlib import chdir, closing
from functools import partial

import pytest

from cluster.external.tracer import tree
from cluster.external.tracer.targeted_fault import Target, TargetedFault
from tests.cluster.external.tracer import filling
from tests.cluster.external.tracer.filling import DENSE, WRITES
from tests.cluster.external.tracer.rig import run
from tests.support.refusals import need_namespaces
from wal import OsFilesystem
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.faults.space import rounded

pytestmark = pytest.mark.process

PLAYER = [sys.executable, "-IS", filling.__file__]
NAMESPACE = ["unshare", "--map-root-user", "--mount", "--propagation", "private"]
KINDS = dict.fromkeys((*WRITES, "punch"), "write") | {"fsync": "sync"}


def modelled(disk, calls, at):
    """Return what `filling.play` tells if the watcher fills the disk at a call."""
    for path in disk.root.iterdir():
        tree.remove(path)
    disk.forget()
    filling.write_source(disk.root.parent)
    kinds = [KINDS.get(verb, verb) for verb, *_ in calls]
    targeted_fault = TargetedFault(disk, Target("full", kinds[at], kinds[:at].count(kinds[at])))
    disk.let_decide(targeted_fault.decide)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    output = disk.start([*PLAYER, "play"], cwd=disk.root, **pipes).communicate(
        json.dumps(calls).encode()
    )
    assert (targeted_fault.began, disk.figures().doubt) == (at, "")
    return json.loads(output[0])


@pytest.mark.long(1, core=True)
def test_a_full_disk_refuses_only_what_needs_a_new_block(disk):
    table = [
        (["create", "f"], None),
        (["write", "f", 0, 5000], 5000),
        (["writev", "f", 5000, 20000], 11384),  # two of its five new blocks are free
        (["write", "f", 0, 16384], 16384),
        (["write", "f", 16000, 1000], 384),
        (["write", "f", 16384, 1], "ENOSPC"),
        (["create", "g"], None),
        (["truncate", "g", 1 << 20], None),
        (["write", "g", 8192, 1], "ENOSPC"),
        (["fsync", "f"], None),
        (["truncate", "f", 4097], None),
        (["allocate", "f", 0, 20000], "ENOSPC"),
        (["sendfile", "g", 0, 9000], 8192),
        (["rename", "g", "f"], None),
        (["copy_file_range", "f", 8192, 9000], 8192),
    ]
    calls, results = map(list, zip(*table, strict=True))

    assert modelled(disk, calls, 2)[:-1] == results


def drawn_calls(seed):
    """Return calls that succeed on an empty disk. An even seed makes holes, and an odd one reserves blocks."""
    draws, calls, files = random.Random(seed), [], {}
    for number in range(25):
        name, new = draws.choice(list(files) or [None]), f"{DENSE if seed % 2 else 'n'}{number}"
        length = files[name][0] if name else 0
        size = draws.choice([1, 100, 4096, 5000, 9000, 20000])
        offset = draws.choice([0, length, length, draws.randint(0, length)])
        verbs = [*WRITES, "write", "create", "mkdir", "link", "rename", "unlink", "truncate"]
        verb = draws.choice([*verbs, "fsync", "allocate" if seed % 2 else "punch"] if name else ["create"])  # fmt: skip
        if verb in (*WRITES, "allocate"):
            offset += 0 if seed % 2 else draws.choice([0, 0, 10000])
            calls.append([verb, name, offset, size])
            files[name][0] = max(length, offset + size)
        elif verb == "punch":
            calls += [[verb, name, offset, size]] if offset + size < length else []
        elif verb == "truncate":
            files[name][0] = offset + (0 if seed % 2 else draws.choice([0, size]))
            calls.append([verb, name, files[name][0]])
        elif verb in ("link", "rename"):
            others = [other for other in files if files[other] is not files[name]]
            new = draws.choice([new, *others]) if verb == "rename" else new
            calls.append([verb, name, new])
            files[new] = files.pop(name) if verb == "rename" else files[name]
        else:
            calls.append([verb, new if verb in ("create", "mkdir") else name])
            files |= {new: [0]} if verb == "create" else {}
            files.pop(name if verb == "unlink" else None, None)
    return calls


@pytest.mark.long(30)
@pytest.mark.linux
@pytest.mark.parametrize("first", range(0, 100, 20))
def test_each_call_of_a_random_program_fares_as_on_a_real_full_tmpfs(first, disk, tmp_path):
    need_namespaces(*NAMESPACE, "true")
    (place := tmp_path / "real").mkdir()
    cases = [
        (calls := drawn_calls(seed), at)
        for seed in range(first, first + 20)
        for at in random.Random(seed).sample(range(15), 3)
    ]
    command = [*NAMESPACE, *PLAYER, "real", place]
    real = json.loads(subprocess.check_output(command, input=json.dumps(cases).encode()))
    seen = Counter()

    for (calls, at), wanted in zip(cases, real, strict=True):
        assert modelled(disk, calls, at) == wanted, (at, calls)
        for call, result in zip(calls[at:], wanted[at:], strict=False):
            is_short = isinstance(result, int) and result < call[-1]
            seen[result if isinstance(result, str) else "short" if is_short else "done"] += 1

    assert min(seen[name] for name in ("ENOSPC", "short", "done")) > 20, seen


@pytest.fixture
def on_small_tmpfs(tmp_path, monkeypatch):
    need_namespaces(*NAMESPACE, "true")
    monkeypatch.setattr(FaultBoard, "refuses_files", lambda *_: False)  # the tmpfs has free inodes
    (place := tmp_path / "real").mkdir()
    command = [*NAMESPACE, *PLAYER, "small", place]
    return lambda x: json.loads(subprocess.check_output(command, input=json.dumps(x).encode()))


def in_whole_blocks(calls):
    """The fault counts bytes and a tmpfs counts blocks. With these offsets and sizes, both must agree."""
    return [[rounded(x) if isinstance(x, int) else x for x in call] for call in calls]


def built_in_call(fs, verb, name, *rest):
    """As `filling.call`, through the file system of a built-in node."""
    if verb == "statvfs":
        return fs.board.tightest()[1] // filling.BLOCK
    if verb in ("rename", "unlink"):
        return getattr(fs, verb)(name, *rest)
    with closing(fs.open(name, create=verb == "create")) as file:
        if verb == "create":
            return None
        offset = min(rest[0], file.size())
        if verb != "write":
            return getattr(file, verb)(offset, *rest[1:])
        file.pwritev([bytes([1 + rest[1] % 250]) * rest[1]], offset)
        return rest[1]


@pytest.mark.long(3)
@pytest.mark.linux
def test_a_built_in_node_has_the_free_blocks_of_a_real_full_tmpfs(on_small_tmpfs, tmp_path):
    cases = []
    for seed in range(1, 120, 2):
        calls = (
            ["write" if x in WRITES else x, *rest]
            for x, *rest in in_whole_blocks(drawn_calls(seed))
        )
        known = (call for call in calls if call[0] not in ("mkdir", "link", "fsync"))
        cases.append(([x for call in known for x in (call, ["statvfs", "."])], seed % 9))
    real = on_small_tmpfs(cases)
    assert sum(results.count("ENOSPC") for results in real) > 50

    for number, ((calls, blocks), wanted) in enumerate(zip(cases, real, strict=True)):
        for at, call in enumerate(calls):  # a `File` stores the part that fits, and then raises
            if call[0] == "write" and wanted[at] in range(call[-1]):
                wanted[at] = "ENOSPC"
        fs = FaultFilesystem(OsFilesystem(), FaultBoard())
        fs.board.set(DiskFault("full", 600_000, quota=blocks * filling.BLOCK))
        (place := tmp_path / str(number)).mkdir()
        with chdir(place):
            assert filling.play(calls, call=partial(built_in_call, fs)) == wanted, calls


@pytest.mark.long(10)
@pytest.mark.linux
def test_the_full_disk_of_a_cluster_has_the_free_blocks_of_a_real_full_tmpfs(disk, on_small_tmpfs):
    cases = [
        (
            [x for call in in_whole_blocks(drawn_calls(seed)) for x in (call, ["statvfs", "."])],
            seed % 9,
        )
        for seed in range(40)
    ]
    real = on_small_tmpfs(cases)
    filling.write_source(disk.root.parent)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}

    for (calls, blocks), wanted in zip(cases, real, strict=True):
        for path in disk.root.iterdir():
            tree.remove(path)
        disk.forget()
        disk.board.heal()
        disk.board.set(DiskFault("full", 600_000, quota=blocks * filling.BLOCK))
        child = disk.start([*PLAYER, "play"], cwd=disk.root, **pipes)
        assert json.loads(child.communicate(json.dumps(calls).encode())[0]) == wanted, calls

    assert sum(results.count("ENOSPC") for results in real) > 50


OLD, NEW = b"o" * 6000, b"n" * 10000

AFTER_A_FAILED_SYNC = {
    "retry": ("os.fsync(file)", OLD + bytes(4000)),
    "one page": ("os.pwrite(file, b'n', 4096)", OLD[:4096] + NEW[:4096] + bytes(1808)),
    "all pages": ("os.pwrite(file, b'n' * 10000, 0); os.fsync(file)", NEW),
    "truncation": ("os.ftruncate(file, 5000)", OLD[:4096] + NEW[:904]),
    "store": ("mmap.mmap(file, 0)[0] = ord('m')", b"m" + NEW[:4095] + OLD[4096:] + bytes(4000)),
}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", AFTER_A_FAILED_SYNC)
def test_a_failed_sync_drops_the_pages_that_are_not_written_again(name, disk):
    afterwards, left = AFTER_A_FAILED_SYNC[name]
    (disk.root / "f").write_bytes(OLD)
    targeted_fault = TargetedFault(disk, Target("drop", "sync", 0))
    disk.let_decide(targeted_fault.decide)

    output = run(disk, f"""
        file = os.open("f", os.O_RDWR)
        os.write(file, b"x" * 7000); os.pwrite(file, b"n" * 10000, 0)
        print(ctypes.CDLL(None).fsync(file), os.pread(file, 20000, 0).count(b"n"))
        os.rename("f", "g")
        {afterwards}
    """)  # fmt: skip
    targeted_fault.end()

    assert output == "-1 10000\n"
    assert (disk.root / "g").read_bytes() == left
    assert targeted_fault.has_dropped == (left != NEW)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("call", ["link", "rename"])
def test_a_failed_sync_drops_nothing_of_a_file_with_a_name_outside(call, disk):
    targeted_fault = TargetedFault(disk, Target("drop", "sync", 0))
    disk.let_decide(targeted_fault.decide)

    run(disk, f"""
        file = os.open("f", os.O_RDWR | os.O_CREAT)
        os.write(file, b"new"); ctypes.CDLL(None).fsync(file)
        os.{call}("f", "../theirs")
    """)  # fmt: skip
    targeted_fault.end()

    assert (disk.root.parent / "theirs").read_bytes() == b"new"
    assert not targeted_fault.has_dropped


@pytest.mark.long(1, core=True)
def test_a_short_vectored_write_leaves_the_programs_vectors_as_they_were(disk):
    disk.let_decide(TargetedFault(disk, Target("full", "write", 0)).decide)

    output = run(disk, """
        text = ctypes.create_string_buffer(6000)
        vectors = (ctypes.c_size_t * 6)(*[ctypes.addressof(text), 6000] * 3)
        print(ctypes.CDLL(None).writev(os.open("f", os.O_CREAT | os.O_WRONLY), vectors, 3), vectors[1::2])
    """)  # fmt: skip

    assert output == "8192 [6000, 6000, 6000]\n"
