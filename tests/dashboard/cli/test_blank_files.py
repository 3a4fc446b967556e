"""A huge file of zeros is refused without reading it. The files here are sparse."""

import tracemalloc

import pytest

from cluster.bench.wal import compression
from cluster.kinds.server.clients.program import find_client
from cluster.load.workload import WorkloadError, read_input
from cluster.system import text
from cluster.system.exits import Exit, UsageError
from dashboard.cli.main import main
from wal.cwal.format import encode_entry

HUGE = 20 << 30
ENTRY = b"".join(encode_entry(b"a"))


def sparse(path, size, content=b"", at=0):
    with path.open("wb") as file:
        file.truncate(size)
        file.seek(at)
        file.write(content)
    return path


@pytest.mark.parametrize(
    "command", ["cwal verify {0}", "cwal verify {0} {0}", "cwal dump {0}", "convert {0} {0}.wal"]
)
def test_a_cwal_command_refuses_zeros(tmp_path, command, capsys):
    path = sparse(tmp_path / "huge", HUGE)
    assert main(["wal", *command.format(path).split()]) == Exit.USAGE
    assert f"{path}: " in (error := capsys.readouterr().err)
    assert "zeros" in error


def test_a_load_and_a_client_refuse_zeros(tmp_path):
    path = sparse(tmp_path / "huge.py", HUGE)
    with pytest.raises(WorkloadError, match="zeros"):
        read_input(path)
    with pytest.raises(UsageError, match="zeros"):
        find_client(path)


def test_a_small_file_of_zeros_and_a_blank_copy_stay_valid(tmp_path, monkeypatch, capsys):
    small, copy = sparse(tmp_path / "small", 5_000), sparse(tmp_path / "copy", len(ENTRY), ENTRY)
    assert (main(["wal", "cwal", "verify", str(small)]), read_input(small).items) == (0, 1)
    monkeypatch.setattr(text, "ZEROS_BYTES_MAX", 4_096)
    main(["wal", "cwal", "verify", str(small), str(copy)])
    assert "repairable" in capsys.readouterr().out


def test_data_after_a_hole_is_found_and_written_zeros_are_not_read_to_their_end(
    tmp_path, monkeypatch
):
    assert not text.why_blank(sparse(tmp_path / "image", HUGE, b"a", at=HUGE // 2))
    monkeypatch.setattr(text, "ZEROS_BYTES_MAX", text.PIECE_BYTES)
    assert text.why_blank(sparse(tmp_path / "written", HUGE, bytes(2 * text.PIECE_BYTES) + b"a"))


def test_a_reader_with_a_limit_does_not_load_a_larger_file(tmp_path, monkeypatch):
    monkeypatch.setattr(compression, "INPUT_BYTES_MAX", 1 << 20)
    path = sparse(tmp_path / "large", 64 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(text.TextError, match="too large"):
            text.read_text(path, limit=32 << 20)
        assert len(compression._read(path)) == 1 << 20
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()
