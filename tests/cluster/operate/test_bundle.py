"""`raftdeck bundle`: secrets are planted in a real cluster, and then searched for in the archive."""

import base64
import getpass
import json
import os
import re
import tarfile
from pathlib import Path

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.common.text.redaction import Redactor
from cluster.emulator.status.frames import ClusterFrame
from cluster.operate import bundle
from dashboard.cli.main import main

pytestmark = pytest.mark.process

MARK = "the green table is open"
"""All its words are known ones, so only the rule for marks can remove it."""
CARD = "4111111111111111"
CRASH = """Traceback (most recent call last):
  File "{root}/node/process/main.py", line 87, in main
KeyError: b'the first value'
ValueError: zebra-pin for {card} on {host}, token=Xk29fjQ1, key {curve}, {ledger}
OSError: [Errno 28] No space left on device: {home}/private/notes
"""


def bundled(path: Path, *options: str) -> dict[str, str]:
    assert main(["bundle", str(path), *options]) == 0
    with tarfile.open(path) as archive:
        assert {(member.uname, member.uid) for member in archive} == {("", 0)}
        files = {member.name.partition("/")[2]: archive.extractfile(member) for member in archive}
        return {name: file.read().decode() for name, file in files.items() if file}


@pytest.mark.long(10, core=True)
def test_no_planted_secret_is_in_the_bundle_of_a_running_or_stopped_cluster(home, monkeypatch):
    monkeypatch.setenv("HOME", str(home / "ann smith"))
    monkeypatch.setenv("API_TOKEN", "tok-5ecret")
    data = home / "ann smith" / "acme"
    port = 20_000 + 3 * (os.getpid() % 4_000)  # three, below the ports that the kernel hands out
    spec = ClusterSpec("mine", data, nodes=1, engine="ledger", tcp_port=port)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        with cluster.client() as client:
            client.put(b"zebra-key", b"zebra-value")
            client.put(b"key", b"4711")
        cluster.wait_for("caughtup=all", 60)
        cluster.mark(MARK)
        curve = (data / "cluster.key").read_text()
        (ledger,) = (path.read_bytes() for path in data.glob("n1/**/*.key"))
        places = {"root": Path(bundle.__file__).parents[2], "home": Path.home()}
        planted = {"card": CARD, "host": "db7.acme.com", "curve": curve, "ledger": ledger.hex()}
        with (data / "n1" / "node.log").open("a") as log:
            log.write(CRASH.format(**planted, **places))
        running = bundled(home / "running.tar.gz")
    stopped = bundled(home / "stopped.tar.gz", "--cluster", str(data))

    secrets = [
        MARK, "key←4711", "zebra", "first value", CARD, "Xk29", "5ecret", "acme", "smith", "private/notes",
        curve, ledger.hex(), base64.b64encode(ledger).decode(), spec.cluster_id, str(home),
        f"/{getpass.getuser()}/", *map(str, places.values()),
    ]  # fmt: skip
    for files, source in ((running, "the running cluster"), (stopped, "the recording")):
        assert [(name, s) for name, text in files.items() for s in secrets if s in text] == []
        # Any few digits of the card may also be part of a time, a pid or a key, so only its place is searched.
        assert re.search(r"^ValueError: [^\d\n]+ token=", files["n1/node.log"], re.MULTILINE)
        assert json.loads(files["status.json"])["from"].startswith(source)
        assert json.loads(files["settings.json"])["engine"] == "ledger"
        assert 'File "<RAFTDECK>/node/process/main.py", line 87, in main' in files["n1/node.log"]
        assert "[Errno 28] No space left on device: <PATH>" in files["n1/node.log"]
    assert "n1 elected leader in term 1" in stopped["events.jsonl"]
    assert "n1 stopped (exit 0" in stopped["events.jsonl"], "a node on TCP once hung at its stop"
    assert '"kind":"mark"' in stopped["events.jsonl"]
    frames = [ClusterFrame.decode(json.loads(n)) for n in stopped["frames.jsonl"].splitlines()]
    assert 1 in [frame.leader() for frame in frames]

    monkeypatch.setattr(bundle, "FRAMES_MAX", 1)
    newest = {part.name: part.content for part in bundle.collect(data, {})}["frames.jsonl"]
    assert newest == stopped["frames.jsonl"].splitlines(keepends=True)[-1].encode()


@pytest.mark.long(3)
def test_a_broken_directory_gives_what_can_be_read_and_no_file_is_overwritten(home, capsys):
    (home / "data" / "n1").mkdir(parents=True)
    (home / "data" / "CLUSTER.json").write_text("{zebra")
    (home / "data" / "n1" / "node.log").write_text("stopped\n" * 40_000)
    files = bundled(home / "bug.tar.gz", "--cluster", str(home / "data"))
    assert set(files) == {"contents.txt", "versions.json", "doctor.json", "n1/node.log"}
    assert 0 < len(files["n1/node.log"]) <= bundle.LOG_BYTES_MAX
    assert "left out: <DATA>/CLUSTER.json: not a cluster description" in files["contents.txt"]
    assert files["contents.txt"] in capsys.readouterr().out
    assert main(["bundle", str(home / "bug.tar.gz")]) == 2
    assert "exists; remove it" in capsys.readouterr().err


@pytest.fixture(scope="module")
def redactor() -> Redactor:
    return Redactor(Path("/srv/deck"))


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("text", "cleaned"),
    [
        ("n3 killed (signal SIGKILL) → exit -9", "n3 killed (signal SIGKILL) → exit -9"),
        ("the leader's log: 'a \\' value' ends", "the leader's log: […] ends"),
        ('cut "the value of the', "cut […]"),
        ("/srv/deck/n1/wal: and /srv/deck2/n1", "<DATA>/n1/wal: and <PATH>"),
        ("card 4111 1111 1111 1111, 123-45-6789", "card […], […]"),
        (
            "2026-12-25 22:23:19 error: password=secret term=3",
            "2026-12-25 22:23:19 error: password=[…] term=3",
        ),
        ("lmdb.MapFullError: limit reached", "lmdb.MapFullError: limit reached"),
        ("key T48151623", "key […]"),
        ("key 秘密 a-b.Zq9x", "key […] […]"),
    ],
)
def test_a_text_keeps_only_known_words(redactor: Redactor, text: str, cleaned: str):
    assert redactor.text(text) == cleaned


def test_the_name_of_a_log_goes_even_if_it_is_a_common_word(redactor: Redactor):
    assert redactor.document([{"log": "password"}, {"log": [1, 2]}]) == [
        {"log": "[…]"}, {"log": [1, 2]},
    ]  # fmt: skip
