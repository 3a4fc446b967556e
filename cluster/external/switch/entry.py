"""How a process gets into the network of a cluster. The switch hands out the namespaces at a socket in the run directory.

Without a switch, real servers share a private loopback (`cluster.external.loopback`), and the run directory has links to it.

This file is also the script behind `command_inside`, so it imports only the standard library.
"""

import contextlib
import ctypes
import errno
import os
import signal
import socket
import sys
from collections.abc import Sequence

CLIENTS = 0
"""In place of a node: the namespace of all clients."""
LOOPBACK = -1
"""In place of a node: the private loopback of a cluster without a switch."""
LOOPBACK_FILES = {"user": "loopback.user", "net": "loopback.net"}
SUBNET = "10.77.0."
CLIENTS_NUMBER = 100
"""The end of the clients' address."""
SOCKET_FILE = "switch"
HOSTS_FILE, MACHINE_HOSTS = "switch.hosts", "/etc/hosts"
KEEPS_HOST_NAME = b"# The nodes keep the host name of the machine.\n"
"""It may be the first line of `HOSTS_FILE`."""
ENTER, BOOT = "enter", "boot"
"""The requests. Only a node's host sends the second, which ends the silence after a power cut."""
ORDER_BYTES = 32
"""The size of each of the supervisor's orders, which come on another socket."""
CANNOT_ENTER = 125
"""The exit code of `command_inside` for its own failure, as with `env`."""
NEW_USER, NEW_NET = 0x1000_0000, 0x4000_0000
_NEW_MOUNTS, _NEW_HOST_NAME, _BIND, _ALL_ONE_WAY = 0x2_0000, 0x400_0000, 0x1000, 0x8_4000
_ANSWER_S = 30.0
_AMBIENT, _RAISE, _CLEAR_ALL, _SYS_ADMIN, _CAPABILITIES_V3 = 47, 2, 4, 21, 0x2008_0522

StrPath = str | os.PathLike[str]


def address_of(node: int) -> str:
    """Return the address of a node, or of `CLIENTS`."""
    return f"{SUBNET}{node or CLIENTS_NUMBER}"


def command_inside(run_dir: StrPath, node: int, words: Sequence[str]) -> list[str]:
    """Return a command that runs `words` in the namespace of a node, `CLIENTS` or `LOOPBACK`, in the same process."""
    return [sys.executable, "-IS", __file__, os.fspath(run_dir), str(node), *words]


def enter(run_dir: StrPath, node: int) -> None:
    """Move this process, which must have only one thread, into a namespace. Raises OSError."""
    if node == LOOPBACK:
        _enter_loopback(run_dir)
        return
    with contextlib.closing(Ticket(run_dir, node, ENTER)) as ticket:
        set_namespace(ticket.own, NEW_NET)
    with contextlib.suppress(OSError):  # the hosts meet the same refusal, and log it
        take_names(run_dir, node)


def _enter_loopback(run_dir: StrPath) -> None:
    # Open both first: from inside the user namespace, the supervisor's descriptors are out of reach.
    with (
        open(os.path.join(run_dir, LOOPBACK_FILES["user"]), "rb") as user,
        open(os.path.join(run_dir, LOOPBACK_FILES["net"]), "rb") as network,
    ):
        _join_user(user.fileno())
        set_namespace(network.fileno(), NEW_NET)


def take_names(run_dir: StrPath, node: int) -> None:
    """Let this process resolve the nodes' names, and give it that of its node. It needs a `Ticket`. Raises OSError."""
    _call("unshare", _NEW_MOUNTS | _NEW_HOST_NAME)
    # Without this, the next mount would spread to the machine. The machine's mounts still arrive here.
    _call("mount", None, b"/", None, ctypes.c_ulong(_ALL_ONE_WAY), None)
    own = os.fsencode(os.path.join(run_dir, HOSTS_FILE))
    _call("mount", own, MACHINE_HOSTS.encode(), None, ctypes.c_ulong(_BIND), None)
    with open(own, "rb") as file:
        lines = file.readlines()
    if node != CLIENTS and KEEPS_HOST_NAME not in lines:
        address = address_of(node).encode()
        name = next(x[1] for x in map(bytes.split, lines) if x[0] == address).decode()
        socket.sethostname(name)
        os.environ["HOSTNAME"] = name


class Ticket:
    """The right to change between the namespace of a node and that of the clients."""

    def __init__(self, run_dir: StrPath, node: int, request: str) -> None:
        """Ask the switch, and join its user namespace if it has one. Raises OSError."""
        self.lifeline = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        """It becomes readable when the switch has ended."""
        self._descriptors: list[int] = []
        try:
            self.lifeline.settimeout(_ANSWER_S)
            self.lifeline.connect(os.path.join(run_dir, SOCKET_FILE))
            self.lifeline.send(f"{request} {node}".encode())
            answer, self._descriptors, *_ = socket.recv_fds(self.lifeline, 1_024, 3)
            if len(self._descriptors) != 3:
                raise OSError(answer.decode() or "it has ended")
            user, self.own, self.clients = self._descriptors
            _join_user(user)
        except OSError as error:
            self.close()
            raise OSError(f"the packet switch: {error.strerror or error}") from None

    def release(self) -> None:
        """Give up the namespaces, and keep the lifeline."""
        while self._descriptors:
            os.close(self._descriptors.pop())

    def close(self) -> None:
        """Give up everything. The process stays where it is."""
        self.release()
        self.lifeline.close()


def set_namespace(descriptor: int, kind: int) -> None:
    """Call `setns`, which only Linux has. Raises OSError."""
    if sys.platform == "linux":
        os.setns(descriptor, kind)


def _call(name: str, *arguments: object) -> None:
    if ctypes.CDLL(None, use_errno=True)[name](*arguments):  # noqa: TID251 - only the standard library
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")


def _join_user(descriptor: int) -> None:
    try:
        set_namespace(descriptor, NEW_USER)
    except OSError as error:
        if error.errno != errno.EINVAL:  # which means that the process is there already
            raise


def _bequeath(*, may_move: bool) -> None:
    """Decide whether the next program may enter another namespace of the cluster.

    `exec` drops the capability for it, and nobody can join their own user namespace again to get it back. Without
    it, the command of `raftdeck run` could not call `raftdeck node exec`. It holds only inside these namespaces.
    """
    libc = ctypes.CDLL(None)  # noqa: TID251 - only the standard library
    if not may_move:
        libc.prctl(_AMBIENT, _CLEAR_ALL, 0, 0, 0)
    elif os.geteuid():  # root keeps its capabilities
        header, sets = (ctypes.c_uint32 * 2)(_CAPABILITIES_V3, 0), (ctypes.c_uint32 * 6)()
        libc.capget(header, sets)
        sets[2] |= 1 << _SYS_ADMIN  # the inheritable set
        libc.capset(header, sets)
        libc.prctl(_AMBIENT, _RAISE, _SYS_ADMIN, 0, 0)


def _main(run_dir: str, node: str, *words: str) -> int:
    try:
        enter(run_dir, int(node))
    except OSError as error:
        sys.stderr.write(f"raftdeck: cannot enter the cluster's network: {error}\n")
        return CANNOT_ENTER
    _bequeath(may_move=int(node) == CLIENTS)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvp(words[0], words)
    except OSError as error:
        # An unreadable directory in PATH turns "not found" into "Permission denied".
        places = [""] if os.sep in words[0] else os.get_exec_path()
        exists = any(os.path.exists(os.path.join(place, words[0])) for place in places)
        sys.stderr.write(
            f"raftdeck: {words[0]}: {error.strerror if exists else 'command not found'}\n"
        )
        return 126 if exists else 127


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
