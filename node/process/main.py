"""Starts one node process: `python -P -m node --config FILE`.

It reads the configuration, checks the data directory, opens the log and runs the main loop.
Whatever ends the process becomes one line on stderr and one exit code (docs/reference/exit-codes.md).
A node refuses to run without assertions (`python -O`).
"""

import argparse
import contextlib
import errno
import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NoReturn, override

from node.config import NodeConfig
from node.console import say
from node.exits import NodeExit, StartError
from node.faults.disk import RELEASE_SIGNAL, DiskFaults
from node.identity import Identity, claim_directory, recognise_directory, write_atomically
from node.process.assertions import NO_ASSERTIONS
from node.process.lifecycle import NodeProcess
from node.process.memory import keep_freed_memory
from node.process.start import Start
from node.process.wiring import open_node
from node.status.catch_up import STARTING, progress_path
from node.status.catch_up_meter import CatchUpMeter
from node.storage.guard import LogGuard
from node.system.orphans import die_with_parent
from node.system.waiting import Wake
from wal import (
    CorruptLogError,
    DiskFullError,
    IdentityMismatchError,
    LockedError,
    Log,
    LogIdentity,
    LostLogError,
    OpenOptions,
    OsFilesystem,
    OtherFormatError,
    PoisonedLogError,
    Recovered,
    TornTailError,
    WalError,
)
from wal.common.installation import PREFIX
from wal.common.system.sync import sync
from wal.compression import CODECS, require
from wal.errors import what_to_check
from wal.filesystem import TunableFilesystem

START_COUNT_FILE: Final = "INCARNATION"
START_COUNT_MAX: Final = 1 << 48
"""More than any node can be started. The number fits every field that contains it."""
SWITCH_S: Final = 1e-4
"""How long the thread of the log waits for the interpreter. With the usual 5 ms, the disk would rest while
the main thread applies batches."""
BEGIN_POLL_S: Final = 0.05
"""How often a first start checks for a full disk while it waits for its first write."""

_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_EXITS: Final[dict[type[WalError], NodeExit]] = {
    CorruptLogError: NodeExit.CORRUPT_LOG,
    TornTailError: NodeExit.CORRUPT_LOG,
    IdentityMismatchError: NodeExit.FOREIGN_IDENTITY,
    LockedError: NodeExit.IN_USE,
    OtherFormatError: NodeExit.OTHER_FORMAT,
    PoisonedLogError: NodeExit.POISONED_LOG,
    DiskFullError: NodeExit.DATA_DIR_UNUSABLE,
}


def main(
    arguments: Sequence[str] | None = None,
    make_filesystem: Callable[[NodeConfig], TunableFilesystem] = lambda _: OsFilesystem(),
) -> int:
    """Run a node until it stops. Return its exit code.

    `make_filesystem` lets another program give the log a special disk
    (`cluster.emulator.supervisor.children.processes.NodeProgram`). raftdeck itself always uses the default.
    """
    try:
        if NO_ASSERTIONS:
            raise StartError(NodeExit.USAGE, NO_ASSERTIONS)
        parsed = _parse(arguments)
        # Ask the system to end this node with its supervisor. That fails if the supervisor has died already.
        if parsed.parent_pid is not None and not die_with_parent(parsed.parent_pid):
            say(f"process {parsed.parent_pid} is not the parent process of this node: stopping")
            return NodeExit.CLEAN
        config = NodeConfig.load(parsed.config)
        disk = DiskFaults(config, make_filesystem(config))
        # This signal frees a main thread that hangs in an injected disk stall, so that it can read a request to heal.
        signal.signal(RELEASE_SIGNAL, lambda *_: disk.filesystem.board.release())
        return run(config, parsed, disk)
    except StartError as error:
        return _fail(error.exit_code, str(error))
    except WalError as error:
        # The first matching class in `_EXITS` decides. Any other error of the log counts as a failed log.
        codes = [code for kind, code in _EXITS.items() if isinstance(error, kind)]
        return _fail(codes[0] if codes else NodeExit.POISONED_LOG, str(error))
    except OSError as error:
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        code = NodeExit.DATA_DIR_UNUSABLE if full else NodeExit.POISONED_LOG
        where = error.filename or "the log"
        advice = f"check {what_to_check(error)}, then start the node again"
        return _fail(code, f"{where}: {error.strerror}; {advice}")


def run(config: NodeConfig, parsed: argparse.Namespace, disk: DiskFaults) -> int:
    """Run the node until it stops, and return its exit code.

    A node may ask to restart from its disk within the same process. Each pass of the loop below is one such start.
    """
    keep_freed_memory()
    sys.setswitchinterval(SWITCH_S)
    # Fail now if the library for the configured compression is missing.
    require(CODECS[config.compression])
    wake, signals = Wake(), _StopSignals()
    try:
        while True:
            with _starting(config):
                # The guard knows how far the log was durable, and so detects a log that was deleted or rolled back.
                guard = LogGuard(config.data_dir)
            try:
                code = _run_guarded(config, parsed, disk, guard, wake=wake, signals=signals)
            except LostLogError as error:
                raise StartError(NodeExit.CORRUPT_LOG, f"{error}; {guard.remedy}") from None
            except CorruptLogError as error:
                remedy = f"if the other nodes are intact: raftdeck node replace n{config.node}"
                raise StartError(NodeExit.CORRUPT_LOG, f"{error}; {remedy}") from None
            if code is not None:
                return code
            # The node restarts. Drop the old instance, which `_run_guarded` has exempted from garbage collection.
            assert signals.process is not None
            config = signals.process.config  # what `tune` has changed stays in force
            signals.process = None
            gc.unfreeze()
            gc.collect()
    finally:
        signals.ignore()


class _StopSignals:
    """Turns SIGTERM, SIGINT and SIGHUP into a stop request. During a restart, the request waits for the new node."""

    def __init__(self) -> None:
        self.process: NodeProcess | None = None
        self._received = False

    def pass_to(self, process: NodeProcess) -> None:
        """Send stop signals to `process` from now on, including one that arrived while the node was restarting."""
        self.process = process
        for number in _STOP_SIGNALS:
            signal.signal(number, self._receive)
        if self._received:
            process.stop.request()

    def ignore(self) -> None:
        """Ignore further stop signals, if a node has run.

        Python removes the handlers as it exits. A late signal would then kill the process, and replace its exit code.
        """
        if self.process is None:
            return
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)

    def _receive(self, *_: object) -> None:
        self._received = True
        if self.process is not None:
            self.process.stop.request()


def _run_guarded(
    config: NodeConfig,
    parsed: argparse.Namespace,
    disk: DiskFaults,
    guard: LogGuard,
    *,
    wake: Wake,
    signals: _StopSignals,
) -> int | None:
    """Open the log, run the node until its main loop ends, and close the log.

    Return the exit code, or None if the node must restart within this process. Raises LostLogError if `guard` finds
    that the log is an old copy or was deleted.
    """
    catch_up = CatchUpMeter(time.monotonic_ns, progress_path(config.run_dir, config.node))
    own = Identity(config.cluster_id, config.node)
    # A directory that has held a log must already carry this node's identity. A new directory gets it now.
    if guard.known_end:
        recognise_directory(config.data_dir, own)
    else:
        claim_directory(config.data_dir, own)
    with _starting(config):
        start_count = _starts_before(config.data_dir) + 1
        began_ns = time.monotonic_ns()
        log, recovered = _open_log(config, disk.filesystem, guard.known_end, catch_up)
        catch_up.enter(STARTING)
        recovery_ns = time.monotonic_ns() - began_ns
    try:
        is_new_log = not recovered.number
        if is_new_log:
            _await_beginning(config, log)
        with _starting(config):
            _count_start(config.data_dir / START_COUNT_FILE, start_count)
        start = Start(
            start_count=start_count,
            lifeline_fd=parsed.lifeline_fd,
            disk=disk,
            guard=guard,
            log=log,
            recovered=recovered,
            recovery_ns=recovery_ns,
            catch_up=catch_up,
        )
        _report_recovery(recovered)
        with _starting(config):
            process = open_node(config, start, wake)
        signals.pass_to(process)
        gc.collect()
        # The objects of the start live as long as the node, so later collections need not scan them.
        gc.freeze()
        try:
            code = process.run()
        finally:
            process.close()
    except BaseException:
        log.abort()
        raise
    # The seal is a last record that tells the next start that this stop was clean.
    sealed = log.seal_and_close()
    # Store what a simulated lying disk has only cached, and record for the next start how far the log is durable.
    disk.write_back()
    guard.close(log.durable)
    # The seal was not written because the log has failed, which is an error, or because the disk is full.
    if not sealed:
        failure = process.log_failure()
        if isinstance(failure, PoisonedLogError):
            raise failure
        if not process.stop.restarts:
            say("could not record a clean stop: the disk is full; free space before the next start")
    return None if process.stop.restarts else code


@contextlib.contextmanager
def _starting(config: NodeConfig) -> Iterator[None]:
    """Turn an OSError during the start into a StartError that names the directory."""
    try:
        yield
    except OSError as error:
        code = NodeExit.POISONED_LOG if error.errno == errno.EIO else NodeExit.DATA_DIR_UNUSABLE
        where = error.filename or f"data directory {config.data_dir}"
        text = f"{where}: {error.strerror}; check its owner, mode and free space"
        raise StartError(code, text) from None


class _Parser(argparse.ArgumentParser):
    """Exits with the node's own code for wrong usage, and not with argparse's 2."""

    @override
    def error(self, message: str) -> NoReturn:
        raise StartError(NodeExit.USAGE, f"{message}; see: {self.prog} --help")


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line. Raises StartError for wrong usage."""
    parser = _Parser(
        prog=f"python -P -m {PREFIX}node",
        description="One node of a raftdeck cluster. Started by the supervisor; to run a cluster,"
        " use `raftdeck up`.",
        epilog="example: %(prog)s --config /path/to/n1/node.json",
    )
    parser.add_argument("--config", type=Path, required=True, help="JSON file with the settings")
    parser.add_argument("--parent-pid", type=int, help="exit when this process is not the parent")
    parser.add_argument("--lifeline-fd", type=int, help="stop at end of file on this descriptor")
    parsed = parser.parse_args(arguments)
    if parsed.lifeline_fd is not None:
        try:
            os.fstat(parsed.lifeline_fd)
        except OSError:
            parser.error(f"--lifeline-fd {parsed.lifeline_fd}: not an open file descriptor")
    return parsed


def _open_log(
    config: NodeConfig, filesystem: TunableFilesystem, known_end: int, catch_up: CatchUpMeter
) -> tuple[Log, Recovered]:
    """Open and recover the node's log. It must reach `known_end`, up to which it is known to have been durable."""
    options = OpenOptions(
        policy=config.wal,
        clock=time.monotonic_ns,
        recovery=config.recovery,
        known_end=known_end,
        on_progress=catch_up.read_wal,
    )
    identity = LogIdentity(config.cluster_id_bytes, config.node)
    return Log.open(filesystem, str(config.wal_dir), identity, options)


def _await_beginning(config: NodeConfig, log: Log) -> None:
    """Wait until the first record of a new log is durable. Raises StartError if the disk is full.

    A running node waits for free space and answers reads meanwhile. A new node has nothing to
    answer.
    """
    # Wait in short steps, because on a full disk the write would wait for space without end.
    beginning = log.flush()
    while True:
        try:
            beginning.wait(BEGIN_POLL_S)
        except TimeoutError:
            if log.disk_full:
                raise StartError(
                    NodeExit.DATA_DIR_UNUSABLE,
                    f"{config.wal_dir}: no space for a new log; free some space, then start"
                    " the node again",
                ) from None
        else:
            return


def _starts_before(data_dir: Path) -> int:
    """Return how often the node was started before, for its status. Raises StartError if the file is invalid."""
    path = data_dir / START_COUNT_FILE
    try:
        last = int(path.read_text(encoding="ascii"))
    except FileNotFoundError:
        last = 0
    except ValueError:
        # The file holds no number. The range check below reports that.
        last = -1
    if not 0 <= last < START_COUNT_MAX:
        raise StartError(
            NodeExit.DATA_DIR_UNUSABLE,
            f"{path}: expected the number of starts; write a number into the file, or delete it",
        )
    return last


def _count_start(path: Path, start_count: int) -> None:
    """Write the number of starts durably.

    A full disk has no space for a new file. So the number is padded to a fixed length, and overwrites the old one in
    place, within one sector. Only a file that is missing or has another length is replaced by a new one.
    """
    line = f"{start_count:015d}\n"
    if not path.exists() or path.stat().st_size != len(line):
        write_atomically(path, line)
        return
    with path.open("r+", encoding="ascii") as file:
        file.write(line)
        file.flush()
        sync(file.fileno())


def _report_recovery(recovered: Recovered) -> None:
    """Print what recovery found: an incomplete last write that it cut off, and how the previous process stopped."""
    if recovered.torn is not None:
        # A position in the log has the segment number in its upper 32 bits, and the byte offset in the lower 32.
        torn = recovered.torn
        say(
            f"torn tail: {torn.bytes} bytes cut at segment {torn.position >> 32:08d}, byte"
            f" {torn.position & 0xFFFF_FFFF} ({torn.reason}); it held no synced data"
        )
    if not recovered.number:
        say(f"first start: began a new, empty log; pid {os.getpid()}")
        return
    stop = "a clean stop" if recovered.sealed else "an unclean stop"
    say(f"recovered {recovered.frames} frames after {stop}; pid {os.getpid()}")


def _fail(code: NodeExit, text: str) -> int:
    say(f"error: {text}")
    return code
