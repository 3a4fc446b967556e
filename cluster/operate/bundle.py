"""One archive for a bug report, of a running or stopped cluster.

No file is copied. Each part is named here, read, and cleaned by `cluster.common.text.redaction`. So these stay
out: `cluster.key` (CURVE), the ledger's signing key, write-ahead logs, snapshots, engines, archives of
logs, and the environment. A part that cannot be read is left out, because the cluster may be broken.
"""

import io
import json
import os
import re
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import CommandError, NoClusterError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import BUNDLE
from cluster.common.release import versions
from cluster.common.text.redaction import GONE, Redactor
from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import load_spec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import MARK

LOG_BYTES_MAX: Final = 256 << 10
"""The end of each log file: about 3,000 lines."""
LOGS_MAX: Final = 32
"""Twice the largest cluster. Nodes that have left keep their directories."""
FRAMES_MAX: Final = 600
"""A minute with an open dashboard, and more without one."""
LINES_BYTES_MAX: Final = 8 << 20
"""For events, and again for frames. With the log files, a bundle has about 24 MiB before compression, at most."""
ASK_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class Part:
    """One file of a bundle. Without `content` it is left out, and `about` says why."""

    name: str
    about: str
    content: bytes | None


def collect(data_dir: Path | None, doctor: Mapping[str, Any]) -> list[Part]:
    """Return the parts for the cluster in a directory; for None, only those about this machine."""
    clean = Redactor(data_dir or Path(os.sep))
    parts = [
        Part("versions.json", "raftdeck, Python, Linux, libraries", _json(versions())),
        Part("doctor.json", "the checks of this machine", _json(clean.document(doctor))),
    ]
    if data_dir is None:
        return parts
    readers: list[tuple[str, str, Callable[[Path, Redactor], bytes]]] = [
        ("settings.json", "the settings of the cluster", _settings),
        ("status.json", "every node: now, or as last recorded", _status),
        ("events.jsonl", "the events of the newest run", _events),
        ("frames.jsonl", f"the end of the recording: at most {FRAMES_MAX} frames", _frames),
        *((name, "the end of the log file", partial(_log, name)) for name in _logs(data_dir)),
    ]
    for name, about, read in readers:
        try:
            parts.append(Part(name, about, read(data_dir, clean)))
        except (CommandError, OSError) as error:
            parts.append(Part(name, f"left out: {clean.text(str(error))}", None))
    return parts


def write(parts: Iterable[Part], path: Path) -> None:
    """Write a new tar.gz file, without the name of its owner. Raises `CommandError`."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for part in parts:
            if part.content is not None:
                member = tarfile.TarInfo(f"raftdeck-bundle/{part.name}")
                member.size, member.mtime = len(part.content), int(time.time())
                archive.addfile(member, io.BytesIO(part.content))
    write_output(path, BUNDLE, packed.getvalue())


def _settings(data_dir: Path, clean: Redactor) -> bytes:
    spec = load_spec(data_dir)
    if spec is None:
        raise NoClusterError("the directory has no CLUSTER.json")
    return _json(clean.document(json.loads(spec.to_json())))


def _status(data_dir: Path, clean: Redactor) -> bytes:
    frame: ClusterFrame | None
    try:
        with LocalCluster.attach(str(data_dir)) as cluster:
            source, frame = "the running cluster", cluster.last_frame(ASK_S)
    except CommandError as error:
        with Recording.open(data_dir) as recording:
            source, frame = f"the recording, because: {error}", recording.latest()
    return _json(clean.document({"from": source, "frame": frame and _bare(frame)}))


def _events(data_dir: Path, clean: Redactor) -> bytes:
    try:
        with Recording.open(data_dir) as recording:
            events = recording.events()
    except CommandError:  # `up --no-record`
        with LocalCluster.attach(str(data_dir)) as cluster:
            events = cluster.events()
    # People write the marks, and name the steps of their scenarios.
    events = tuple(replace(e, text=GONE, effect="") if e.kind == MARK else e for e in events)
    return _lines(
        clean.document(asdict(replace(event, step=event.step and GONE))) for event in events[::-1]
    )


def _frames(data_dir: Path, clean: Redactor) -> bytes:
    with Recording.open(data_dir) as recording:
        newest = recording.moments(0, (recording.span() or (0, 0))[1])[-FRAMES_MAX:]
        frames = filter(None, map(recording.frame_at, reversed(newest)))
        return _lines(clean.document(_bare(frame)) for frame in frames)


def _bare(frame: ClusterFrame) -> dict[str, Any]:
    """Return a frame without its events, which include the marks."""
    return frame.with_events(()).encode()


def _logs(data_dir: Path) -> list[str]:
    names = [path.parent.name for path in data_dir.glob("n*/node.log")]
    nodes = sorted(int(name[1:]) for name in names if re.fullmatch(r"n[1-9][0-9]*", name))
    return ["supervisor.log", *(f"n{node}/node.log" for node in nodes[-LOGS_MAX:])]


def _log(name: str, data_dir: Path, clean: Redactor) -> bytes:
    with (data_dir / name).open("rb") as file:
        start = file.seek(max(0, file.seek(0, os.SEEK_END) - LOG_BYTES_MAX))
        lines = file.read(LOG_BYTES_MAX).decode(errors="replace").splitlines(keepends=True)
    # A line that was cut may begin in the middle of quoted text.
    return "".join(map(clean.text, lines[1:] if start else lines)).encode()


def _json(document: object) -> bytes:
    return (json.dumps(document, indent=1, ensure_ascii=False) + "\n").encode()


def _lines(newest_first: Iterator[object]) -> bytes:
    """Return as many documents as fit, one per line, oldest first."""
    lines, size = [], 0
    for document in newest_first:
        line = (json.dumps(document, ensure_ascii=False, separators=(",", ":")) + "\n").encode()
        size += len(line)
        if size > LINES_BYTES_MAX:
            break
        lines.append(line)
    return b"".join(reversed(lines))
