"""A private loopback: a network namespace whose only interface is `lo`. It needs neither root nor `ip`.

Every user of a machine can connect to every port on its loopback, and a real server does not ask who calls. In a
private loopback, the server keeps its addresses, but only the processes that its owner has put there can connect.

The supervisor makes one for a cluster and keeps it open. The run directory has links to these descriptors, which
`cluster.external.switch.entry` follows.
"""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cluster.common.exits import UnfitEnvironmentError
from cluster.external.switch.entry import LOOPBACK_FILES
from cluster.external.switch.support import NOT_LINUX, Obstacle, crashed, obstacle_in
from node.system.namespaces import move_to_private_loopback, open_namespace, path_of_descriptor
from wal.common.installation import IMPORT_ROOT, PREFIX

_MAKER: Final = f"""
import json, sys
sys.path.append(sys.argv[1])
from {PREFIX}node.system.namespaces import move_to_private_loopback
try:
    move_to_private_loopback()
except OSError as error:
    print(json.dumps([error.errno, error.strerror, error.filename], default=str))
else:
    print("null", flush=True)
    sys.stdin.read()
"""
"""A process cannot leave a user namespace again, so a child makes it, and waits until its parent has opened it."""


@contextlib.contextmanager
def held_loopback(run_dir: Path) -> Iterator[None]:
    """Make a private loopback, which the processes of a cluster can enter. Raises `UnfitEnvironmentError`."""
    with contextlib.ExitStack() as held:
        with _maker() as pid:
            for kind, name in LOOPBACK_FILES.items():
                descriptor = open_namespace(kind, pid)
                held.callback(os.close, descriptor)
                (run_dir / name).symlink_to(path_of_descriptor(descriptor))
        yield


def enter_new_loopback() -> None:
    """Move this process, and its later children, into a private loopback. Raises `UnfitEnvironmentError`."""
    if sys.platform != "linux":
        raise _refusal(NOT_LINUX)
    try:
        move_to_private_loopback()
    except OSError as error:
        raise _refusal(obstacle_in(error)) from None


@contextlib.contextmanager
def _maker() -> Iterator[int]:
    """Give the pid of a child that is in a new private loopback."""
    if sys.platform != "linux":
        raise _refusal(NOT_LINUX)
    command = [sys.executable, "-I", "-c", _MAKER, str(IMPORT_ROOT)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as child:
        assert child.stdout is not None
        answer = child.stdout.readline()
        if not answer:
            errors = child.communicate()[1]
            raise _refusal(crashed(errors, child.returncode))
        if failure := json.loads(answer):
            raise _refusal(obstacle_in(OSError(*failure)))
        yield child.pid


def _refusal(obstacle: Obstacle) -> UnfitEnvironmentError:
    return UnfitEnvironmentError(
        f"other users of this machine could reach the servers' own ports, because {obstacle.reason};"
        f" if you trust all of them, give --open-to all; otherwise {obstacle.remedy}"
    )
