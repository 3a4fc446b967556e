"""Runs programs on a real ext4 in QEMU, and recovers the disks that power cuts could have left.

QEMU emulates the processor, so it needs neither root nor KVM, and it has no network. It logs each write and flush of
the disk. After each sync, the guest writes a mark behind the file system, so that the log tells what was promised.
"""

import os
import random
import shutil
import struct
import subprocess
from pathlib import Path

import pytest

from scripts import _tools
from tests.cluster.external.tracer.real_ext4.programs import PAGE, SETUP, SYNCS, Step, text_of
from tests.cluster.external.tracer.rig import contents

SECTOR = 512
FILE_SYSTEM_BYTES = 12 << 20
TEARS = 3
"""So many random choices of the sectors in the disk's cache are tried at each cut, besides all and none."""
_TOOLS = {
    "qemu-system-x86_64": "qemu-system-x86", "gcc": "gcc",
    "mkfs.ext4": "e2fsprogs", "e2fsck": "e2fsprogs", "debugfs": "e2fsprogs",
}  # fmt: skip
_ENVIRONMENT = {**os.environ, "PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
_FLUSH, _DISCARD = 1, 4
_COMMIT_BLOCK = bytes.fromhex("c03b3998 00000002")
_FILE_BYTES = bytes([0, *range(ord("A"), ord("z") + 1)])


def kernel():
    """Return the path of the guest's kernel, or None."""
    return Path(os.environ["TEST_KERNEL"]) if _tools.find("kernel") else None


def need_tools() -> None:
    for tool, package in _TOOLS.items():
        if not shutil.which(tool, path=_ENVIRONMENT["PATH"]):
            pytest.skip(f"not installed: {tool}, from Debian's package {package}")


def _call(*command, codes=(0,)):
    done = subprocess.run(
        command, env=_ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    output = (done.stdout + done.stderr).decode(errors="replace")
    assert done.returncode in codes, f"{command[0]} has failed: {output}"
    return output


def build(home, name="steps"):
    """Return the program that runs steps, or another one of this folder."""
    _call(
        "gcc",
        "-std=gnu23",
        "-Wall",
        "-Wextra",
        "-static",
        "-pthread",
        "-o",
        home / name,
        Path(__file__).with_name(f"{name}.c"),
    )
    return home / name


def _archive(files):
    """Return an initramfs, in the format "newc" of cpio."""
    archive = b""
    for inode, (name, content) in enumerate({**files, "TRAILER!!!": b""}.items(), 1):
        fields = (inode, 0o100755, 0, 0, 1, 0, len(content), 0, 0, 0, 0, len(name) + 1, 0)
        archive += b"070701" + b"%08x" * 13 % fields + name.encode() + b"\0"
        archive += bytes(-len(archive) % 4) + content + bytes(-len(content) % 4)
    return archive


def _qemu(initrd, arguments=()):
    line = " ".join(["console=ttyS0 quiet panic=-1 --", *map(str, arguments)])
    return (
        "qemu-system-x86_64", "-accel", "tcg", "-m", "256", "-nodefaults", "-nic", "none",
        "-display", "none", "-serial", "stdio", "-no-reboot",
        "-kernel", kernel(), "-initrd", initrd, "-append", line,
    )  # fmt: skip


def run_throttled(files, program, limits, arguments):
    """Return the output of a program that runs in a copy of a directory, on a drive with the limits of a `Disk`."""
    disk, initrd = files.with_name("disk"), files.with_name("initrd")
    initrd.write_bytes(_archive({"init": program.read_bytes()}))
    _call(
        "mkfs.ext4", "-qF", "-T", "default", "-b", str(PAGE), "-N", "16", "-d", files,
        "-E", "lazy_itable_init=0,lazy_journal_init=0", disk, "32M",
    )  # fmt: skip
    return _call(
        *_qemu(initrd, arguments),
        "-object", f"throttle-group,id=slow,x-bps-total={limits.bytes_per_s},x-iops-total={limits.iops}",
        "-blockdev", f"driver=file,node-name=disk,filename={disk},cache.no-flush=on",
        "-blockdev", "driver=throttle,node-name=throttled,throttle-group=slow,file=disk",
        "-device", "nvme,drive=throttled,serial=1",
    )  # fmt: skip


def _script(programs):
    def mark(letter):
        return Step("mark", offset=FILE_SYSTEM_BYTES, size=SECTOR, letter=ord(letter))

    for number, steps in enumerate(programs):
        yield from (Step("mkdir", f"/disk/{number}"), Step("chdir", f"/disk/{number}"))
        yield from (*SETUP, Step("syncfs"), mark("["))
        for step in steps:
            yield from (step, mark("+")) if step.verb in SYNCS else (step,)
        yield from (Step("syncfs"), mark("]"))


def _boot(home, runner, programs):
    """Return the disk as it was before, and leave the log in `home`."""
    disk, log, initrd = home / "disk", home / "log", home / "initrd"
    script = text_of(_script(programs)).encode()
    initrd.write_bytes(_archive({"init": runner.read_bytes(), "steps": script}))
    disk.write_bytes(bytes(FILE_SYSTEM_BYTES + PAGE))
    log.write_bytes(b"")
    _call(
        "mkfs.ext4", "-qF", "-T", "default", "-b", str(PAGE), "-N", "1024",
        "-E", "lazy_itable_init=0,lazy_journal_init=0", disk, str(FILE_SYSTEM_BYTES // PAGE),
    )  # fmt: skip
    image = disk.read_bytes()
    # A real disk is slower than the processor. Without the throttle, no commit would overtake a write.
    output = _call(
        *_qemu(initrd),
        "-object", "throttle-group,id=slow,x-bps-write=1000000",
        "-blockdev", f"driver=file,node-name=disk,filename={disk},cache.no-flush=on",
        "-blockdev", f"driver=file,node-name=log,filename={log},cache.no-flush=on",
        "-blockdev", "driver=blklogwrites,node-name=logged,file=disk,log=log,log-sector-size=512",
        "-blockdev", "driver=throttle,node-name=throttled,throttle-group=slow,file=logged",
        "-device", "nvme,drive=throttled,serial=1",
    )  # fmt: skip
    assert "all steps have run" in output, f"the guest has failed: {output}"
    return bytearray(image)


def _entries(log):
    """Yield the flushes, as (None, b""), and the written blocks with their offsets. The format is dm-log-writes."""
    at = SECTOR
    while at < len(log):
        sector, count, flags = struct.unpack_from("<3Q", log, at)
        at += SECTOR
        if flags & _FLUSH:
            yield None, b""
        if not flags & _DISCARD:
            for low in range(0, count * SECTOR, PAGE):
                yield sector * SECTOR + low, log[at + low : at + min(low + PAGE, count * SECTOR)]
            at += count * SECTOR


def _cached_choices(cached, draws):
    """Yield what may have left the disk's cache: nothing, all, random blocks, and random sectors."""
    yield from ((), tuple(cached))
    for turn in range(TEARS if cached else 0):
        unit = SECTOR if turn else PAGE
        kept = {at // unit for at, _ in cached if draws.random() < (0.5 if turn else 0.1)}
        yield tuple(
            x for x in cached if x[0] // unit in kept and (not turn or draws.random() < 0.9)
        )


def _cuts(image, log, draws):
    """Yield the number of a program, its finished syncs, the version of `image`, and the sectors that a cut adds.

    A file's data may stay in the disk's cache until a flush. Other blocks are stored at once, because the log does not
    show which writes bypass the cache (FUA). Between two flushes, commits and marks, the last moment has all states.
    """
    program, syncs, cached, version = -1, None, [], 0
    for offset, block in _entries(log):
        is_commit = block.startswith(_COMMIT_BLOCK)
        if syncs is not None and (offset in (None, FILE_SYSTEM_BYTES) or is_commit):
            for sectors in _cached_choices(cached, draws):
                yield program, syncs, version, sectors
        if offset is None:
            version += bool(cached)
            while cached:
                at, sector = cached.pop(0)
                image[at : at + SECTOR] = sector
        elif offset == FILE_SYSTEM_BYTES:
            program += block.startswith(b"[")
            syncs = {b"[": 0, b"+": (syncs or 0) + 1, b"]": None}[block[:1]]
        elif block.translate(None, _FILE_BYTES):
            version += is_commit
            image[offset : offset + len(block)] = block
        else:
            cached += [
                (offset + at, block[at : at + SECTOR]) for at in range(0, len(block), SECTOR)
            ]


def _recovered(home, image, sectors, program):
    """Return a program's directory after the journal is replayed."""
    with (home / "cut").open("r+b") as disk:
        disk.write(image)
        for at, sector in sectors:
            disk.seek(at)
            disk.write(sector)
    _call("e2fsck", "-y", "-E", "journal_only", home / "cut", codes=(0, 1))
    output = _call("debugfs", "-R", f'rdump /{program} "{home}"', home / "cut")
    assert (home / str(program)).is_dir(), output
    found = contents(home / str(program))
    shutil.rmtree(home / str(program))
    return found


def real_states(home, runner, programs):
    """Boot once. Return for each program the different states that cuts leave, each with its finished syncs."""
    image, states, known = _boot(home, runner, programs), [[] for _ in programs], {}
    (home / "cut").touch()
    log = (home / "log").read_bytes()
    for program, syncs, version, sectors in _cuts(image, log, random.Random(1)):
        changed = tuple((at, x) for at, x in dict(sectors).items() if x != image[at : at + SECTOR])
        if (key := (program, version, frozenset(changed))) not in known:
            known[key] = _recovered(home, image, changed, program)
        if (syncs, known[key]) not in states[program]:
            states[program].append((syncs, known[key]))
    return states
