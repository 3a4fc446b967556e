"""The portable forms of the system's calls. F_FULLFSYNC is a fake: these tests need no Mac."""

import errno
import fcntl
import os
import resource
import socket
import tempfile
import threading

import pytest

from node.system import machine, sockets
from node.system.waiting import Wake, readable, writable
from tests.support.waiting import until
from wal import OsFilesystem
from wal.common.system import files
from wal.common.system.sync import sync


def failing(number):
    def call(*_):
        raise OSError(number, os.strerror(number))

    return call


@pytest.mark.parametrize("lowest", [3, 1024])
def test_waiting_sees_bytes_and_the_end_at_any_descriptor_number(lowest, request):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    request.addfinalizer(lambda: resource.setrlimit(resource.RLIMIT_NOFILE, limits))
    machine.raise_descriptor_limit()
    here, there = socket.socketpair()
    with here, there, socket.socket(fileno=fcntl.fcntl(here, fcntl.F_DUPFD, lowest)) as end:
        assert readable([end], -1) == []
        assert writable([end], None) == [end]
        there.send(b"x")
        assert readable([there, end.fileno()], None) == [end.fileno()]
        end.recv(1)
        there.close()
        assert readable([end], None) == [end]


def test_a_wake_never_blocks_and_one_drain_resets_it():
    wake = Wake()
    assert not os.get_inheritable(wake.fd)
    assert not readable([wake], 0)
    wake.drain()
    os.write(wake.write_fd, bytes(2 << 20))  # fills the pipe
    wake()
    assert readable([wake], 0)
    wake.drain()
    assert not readable([wake], 0)
    caller = threading.Thread(target=wake)
    caller.start()
    assert readable([wake], 60)
    caller.join()
    wake.close()


@pytest.fixture
def syncs(monkeypatch):
    """The syncs on a system that has F_FULLFSYNC."""
    calls = []
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", "full", raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda _, command: calls.append(command))
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("plain"))
    return calls


def test_files_and_directories_get_the_full_sync_and_o_dsync_is_not_offered(syncs, tmp_path):
    disk = OsFilesystem()
    file = disk.open(f"{tmp_path}/file", create=True)
    file.datasync()
    file.sync()
    file.close()
    disk.sync_dir(str(tmp_path))
    assert syncs == ["full"] * 3
    assert "o_dsync" not in disk.capabilities(str(tmp_path))


def test_fsync_replaces_an_unsupported_full_sync_but_not_a_failed_one(syncs, monkeypatch):
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.ENOTSUP))
    sync(0)
    monkeypatch.setattr(fcntl, "fcntl", failing(errno.EIO))
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync(0)
    assert syncs == ["plain"]


def test_without_fallocate_a_file_grows_and_never_shrinks(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    (path := tmp_path / "file").write_bytes(b"abc")
    with path.open("r+b") as file:
        files.allocate(file.fileno(), 2, 3)
        files.allocate(file.fileno(), 0, 1)
    assert path.read_bytes() == b"abc\0\0"
    assert "fallocate" not in OsFilesystem().capabilities(str(tmp_path))


def test_a_missing_list_of_descriptors_does_not_mean_that_all_are_in_use(monkeypatch):
    monkeypatch.setattr(os, "listdir", failing(errno.ENOENT))
    assert 3 <= machine.descriptors_in_use(1024) < 1024
    monkeypatch.setattr(os, "listdir", failing(errno.EMFILE))
    assert machine.descriptors_in_use(1024) == 1024


def test_a_long_temporary_directory_is_avoided_outside_linux(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", f"/var/folders/xx/{'x' * 30}/T")
    monkeypatch.setattr(sockets, "_IS_LINUX", True)
    assert sockets.temporary_directory() == tempfile.tempdir
    monkeypatch.setattr(sockets, "_IS_LINUX", False)
    assert sockets.temporary_directory() == "/tmp"


def test_without_tcp_info_a_closed_connection_is_noticed_and_no_byte_is_taken(monkeypatch):
    monkeypatch.setattr(sockets, "_ESTABLISHED", {})
    here, there = socket.socketpair()
    with here, there:
        here.setblocking(False)
        assert not sockets.peer_has_closed(here)
        there.send(b"x")
        assert not sockets.peer_has_closed(here)
        assert here.recv(1) == b"x"
        there.close()
        until(lambda: sockets.peer_has_closed(here))
