"""Takes Linux's own calls away from every Python process that has this directory in PYTHONPATH.

What remains is what Linux and macOS have in common. Names disappear for all code. Paths, sockets and functions of
the C library are refused only to the product, because libraries (psutil, ZeroMQ, gRPC) have their own code for
macOS. `selectors.DefaultSelector` keeps epoll, in place of kqueue. `sys.platform` stays.

With POSIX_ONLY_PROOF=DIRECTORY, each process, forked ones too, writes the names that it lacks to DIRECTORY/PID.
"""

import errno
import fcntl
import importlib.machinery
import mmap
import os
import re
import resource
import select
import selectors
import signal
import socket
import sys
import time
import types

NAMES = {
    os: r"eventfd.*|EFD_.*|pipe2|fdatasync|posix_fa.*|POSIX_FADV_.*|O_(DIRECT|TMPFILE|PATH|NOATIME)|pidfd_open"
    r"|P_PIDFD|waitid|sched_([gs]et(affinity|scheduler|param)|param)|SCHED_(IDLE|BATCH)|memfd_create|splice"
    r"|copy_file_range|getrandom|unshare|setns|timerfd_.*|[gs]etres[ug]id",
    select: r"epoll|EPOLL.*|POLLRDHUP",
    socket: r"SOCK_(NONBLOCK|CLOEXEC)|TCP_(INFO|CORK|QUICKACK|USER_TIMEOUT|KEEPIDLE)|SO_(PEER|PASS)CRED"
    r"|MSG_(CMSG_CLOEXEC|MORE)",
    fcntl: r"F_[GS]ET(SIG|PIPE_SZ|LEASE)|F_NOTIFY",
    resource: r"prlimit|RUSAGE_THREAD",
    signal: r"pidfd_send_signal|sigtimedwait|sigwaitinfo|SIGRTM(IN|AX)|SIGPWR",
    time: r"CLOCK_BOOTTIME|pthread_getcpuclockid",
    mmap: r"MAP_POPULATE|MADV_(NO)?HUGEPAGE",
}
C_FUNCTIONS = re.compile(
    r"syscall|prctl|prlimit|pidfd_.*|(posix_)?fallocate|sync_file_range|mallopt|malloc_trim|clock_getcpuclockid"
)
PSUTIL_METHODS = ("io_counters", "ionice", "rlimit", "cpu_affinity", "cpu_num", "memory_maps")
PATHS = re.compile(r"/(proc|sys|dev/shm|dev/full)(/|$)")
PRODUCT = ("wal", "node", "cluster", "dashboard")
TRANSPARENT = sys.stdlib_module_names - {"multiprocessing"}  # it avoids /dev/shm on macOS
SOCKET_PATH_BYTES_MAX = 103


def called_by_product():
    """Tell whether the nearest caller outside the standard library is the product."""
    frame = sys._getframe()
    while frame:
        package = (frame.f_globals.get("__package__") or frame.f_globals.get("__name__", "")).split(
            "."
        )[0]
        if package != __name__ and package not in TRANSPARENT:
            return package in PRODUCT
        frame = frame.f_back
    return False


def check_path(path):
    is_path = isinstance(path, (str, bytes, os.PathLike))
    if is_path and PATHS.match(os.fsdecode(path)) and called_by_product():
        raise FileNotFoundError(errno.ENOENT, "No such file or directory (POSIX only)", path)


def check_address(address):
    if isinstance(address, (str, bytes)):
        path = os.fsencode(address)
        if path.startswith(b"\0") or len(path) > SOCKET_PATH_BYTES_MAX:
            raise OSError(errno.EINVAL, "abstract or long socket path (POSIX only)", address)


def check_endpoint(endpoint):
    if endpoint.startswith("ipc://"):
        check_address(re.sub("^@", "\0", endpoint.removeprefix("ipc://")))


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        check_path(arguments[0])
    elif event in ("socket.bind", "socket.connect"):
        check_address(arguments[1])
    elif event == "socket.__new__" and arguments[2] == socket.SOCK_SEQPACKET:
        raise OSError(errno.EPROTONOSUPPORT, "SOCK_SEQPACKET (POSIX only)")
    elif event == "ctypes.dlsym" and C_FUNCTIONS.fullmatch(arguments[1]) and called_by_product():
        raise AttributeError(f"undefined symbol: {arguments[1]} (POSIX only)")


def guard(owner, name, check, position):
    """Check one argument before each call of a function that has no audit event."""
    function = getattr(owner, name)

    def guarded(*arguments, **options):
        if len(arguments) > position:
            check(arguments[position])
        return function(*arguments, **options)

    for supported in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks):
        if function in supported:
            supported.add(guarded)
    setattr(owner, name, guarded)


def uname(real=os.uname):
    return os.uname_result(("POSIX", *real()[1:])) if called_by_product() else real()


def restrict_psutil(psutil):
    for name in PSUTIL_METHODS:
        if hasattr(psutil.Process, name):
            delattr(psutil.Process, name)


def restrict_zmq(zmq):
    for name in ("bind", "connect"):
        guard(zmq.Socket, name, check_endpoint, 1)


def spawn_workers(multiprocessing):
    multiprocessing.set_start_method("spawn")  # the default of macOS


class Libraries:
    """Restricts a library when it is imported."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        restrict = {
            "psutil": restrict_psutil,
            "zmq": restrict_zmq,
            "multiprocessing": spawn_workers,
        }.get(name)
        spec = restrict and importlib.machinery.PathFinder.find_spec(name, path)
        if spec:
            load = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (load(module), restrict(module))
        return spec


def leave_proof():
    if directory := os.environ.get("POSIX_ONLY_PROOF"):
        absent = [
            f"{module.__name__}.{name}" for module, name in REMOVED if not hasattr(module, name)
        ]
        with open(f"{directory}/{os.getpid()}", "w", encoding="ascii") as file:
            file.write("\n".join(absent))


selectors.select = types.SimpleNamespace(**vars(select))
REMOVED = [(m, name) for m, names in NAMES.items() for name in dir(m) if re.fullmatch(names, name)]
for module, name in REMOVED:
    delattr(module, name)
    if name in getattr(module, "__all__", ()):
        module.__all__.remove(name)
for name in ("stat", "lstat", "readlink", "access"):
    guard(os, name, check_path, 0)
os.uname = uname
sys.addaudithook(audit)
sys.meta_path.insert(0, Libraries)
os.register_at_fork(after_in_child=leave_proof)
leave_proof()

# Only the first process gets this limit. Its children inherit whatever it raises it to.
if files := os.environ.pop("POSIX_ONLY_FILES", None):
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (int(files), hard))
