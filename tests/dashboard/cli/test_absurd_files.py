"""A file that is too large or too deep is refused under a cap on memory and CPU time."""

import resource
import subprocess
import sys

import pytest

from cluster.bench.wal import compression
from cluster.common.exits import Exit, UsageError
from cluster.kinds.server.clients.program import find_client

HUGE = 20 << 30
TOML = ("--config", "{}", "config", "show")
JSON = ("sim", "replay", "{}")
HISTORY = ("check", "{}", "--model", "register")


def sparse(path, size, begin=b""):
    with path.open("wb") as file:
        file.write(begin)
        file.truncate(size)
    return path


def refusal(words, path):
    def cap():
        resource.setrlimit(resource.RLIMIT_CPU, (20, 20))
        if sys.platform == "linux":  # macOS refuses this limit
            resource.setrlimit(resource.RLIMIT_DATA, (1 << 30, 1 << 30))

    command = [sys.executable, "-m", "raftdeck", *(word.format(path) for word in words)]
    done = subprocess.run(command, capture_output=True, text=True, preexec_fn=cap, check=False)
    assert done.returncode == Exit.USAGE, done.stderr[-500:]
    assert path.name in done.stderr
    return done.stderr


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("words", "cause"), [(TOML, "too large"), (JSON, "too large"), (HISTORY, "characters")]
)
def test_a_huge_file_is_refused(home, tmp_path, words, cause):
    assert cause in refusal(words, sparse(tmp_path / "huge", HUGE))


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("begin", "cause"),
    [(b"", "characters"), (b"[", "not a JSON array"), (b'[{"a": "', "characters")],
)
def test_a_huge_json_table_is_refused(home, tmp_path, begin, cause):
    path = sparse(tmp_path / "huge.json", HUGE, begin)
    assert cause in refusal(("sql", "SELECT * FROM '{}'"), path)


DEEP = {
    "TOML lists": (TOML, "nodes = " + "[" * 20_000 + "]" * 20_000),
    "TOML key": (TOML, "a." * 25_000 + "a = 1"),
    "TOML keys in tables": (TOML, "nodes = " + ("{" + "a." * 50 + "a = ") * 50 + "1" + "}" * 50),
    "JSON": (JSON, "[" * 1_000_000),
    "JSON history": (HISTORY, '{"value": ' * 1_000_000),
    "EDN history": (HISTORY, "{:value " * 1_000_000),
}


@pytest.mark.long(1)
@pytest.mark.parametrize("kind", DEEP)
def test_a_deep_file_is_refused(home, tmp_path, kind):
    words, text = DEEP[kind]
    (tmp_path / "deep").write_text(text)
    said = refusal(words, tmp_path / "deep")
    assert "nested too deeply" in said or "brackets are open" in said


def test_a_huge_python_client_is_refused(tmp_path):
    with pytest.raises(UsageError, match="too large"):
        find_client(sparse(tmp_path / "huge.py", HUGE))


def test_the_compression_bench_reads_only_the_beginning_of_its_input(tmp_path, monkeypatch):
    monkeypatch.setattr(compression, "INPUT_BYTES_MAX", 1 << 20)
    assert len(compression._read(sparse(tmp_path / "large", 64 << 20))) == 1 << 20
