"""Whether this system lets the switch make its namespaces, and what to do if not.

Only a trial tells. On Ubuntu, for example, `unshare` succeeds, and AppArmor refuses the steps after it. The settings
of the system are read only to explain a trial that has failed.
"""

import errno
import json
import subprocess
import sys
from functools import cache
from typing import Final, NamedTuple

from node.system.restrictions import Restrictions
from wal.common.installation import IMPORT_ROOT, PREFIX

_TRIAL: Final = f"""
import json, sys
sys.path.append(sys.argv[1])
from {__package__} import wires
from {PREFIX}node.system.namespaces import leave_the_machine
try:
    leave_the_machine()
    wires.Wire(1)
except OSError as error:
    print(json.dumps([error.errno, error.strerror, error.filename], default=str))
"""
_TUN: Final = "/dev/net/tun"
_DOCKER: Final = f"docker run --security-opt seccomp=unconfined --device {_TUN}"
_APPARMOR: Final = "kernel.apparmor_restrict_unprivileged_userns"
_DEBIAN: Final = "kernel.unprivileged_userns_clone"
_LIMITS: Final = ("user.max_user_namespaces", "user.max_net_namespaces")
_MANUAL: Final = "docs/reference/servers.md"
_ELSEWHERE: Final = "use a Linux that allows user namespaces, outside a chroot or sandbox"


class Obstacle(NamedTuple):
    """Why raftdeck cannot make network namespaces here, and what the user can do."""

    reason: str
    remedy: str


NOT_LINUX: Final = Obstacle(
    "only Linux has network namespaces", f"use a virtual machine, or {_DOCKER}"
)


def refusal() -> str:
    """Return why `network = "packets"` cannot work here, with the remedy; "" if it can."""
    return "; ".join(obstacle() or ())


@cache
def obstacle() -> Obstacle | None:
    """Make a namespace and its interface in a child. Return None if that works."""
    if sys.platform != "linux":
        return NOT_LINUX
    command = [sys.executable, "-I", "-c", _TRIAL, str(IMPORT_ROOT)]
    trial = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if trial.returncode:
        return crashed(trial.stderr, trial.returncode)
    if not trial.stdout:
        return None
    return obstacle_in(OSError(*json.loads(trial.stdout)))


def crashed(stderr: str, exit_code: int) -> Obstacle:
    """Explain the end of a child that tried to make a namespace. A seccomp filter may kill instead of refusing."""
    said = stderr.strip().rpartition("\n")[2] or f"exit code {exit_code}"
    return Obstacle(f"a trial of network namespaces has crashed ({said})", _ELSEWHERE)


def obstacle_in(error: OSError) -> Obstacle:
    """Explain the error of a step that makes a namespace or its interface."""
    call, colon, _ = str(error.strerror).partition(":")
    step = str(error.filename or (call if colon else "ioctl"))
    return explain(step, error.errno or 0, Restrictions())


def explain(step: str, number: int, system: Restrictions) -> Obstacle:
    """Explain the error `number` of a step: "unshare", "ioctl", or the path of a file."""
    seen = f"({step}: {errno.errorcode.get(number, number)})"
    if step == _TUN:
        return _of_device(number)
    if number == errno.ENOSPC:
        name = next((x for x in _LIMITS if system.sysctl(x) == "0"), "")
        reason = f"{name} is 0" if name else "this user has reached the limit of namespaces"
        return Obstacle(f"{reason} {seen}", f"run: sudo sysctl -w {name or _LIMITS[0]}=15000")
    if number not in (errno.EPERM, errno.EACCES):
        return Obstacle(f"this kernel cannot make network namespaces {seen}", _ELSEWHERE)
    if step == "unshare" and system.sysctl(_DEBIAN) == "0":
        return Obstacle(f"{_DEBIAN} is 0 {seen}", f"run: sudo sysctl -w {_DEBIAN}=1")
    # A container shows the AppArmor setting of its host, but its own filter strikes first.
    if step == "unshare" and system.has_seccomp_filter():
        reason = f"a seccomp filter forbids namespaces, as Docker's default does {seen}"
        return Obstacle(reason, f"start the container with: {_DOCKER}")
    if system.sysctl(_APPARMOR) == "1":
        reason = f"AppArmor restricts user namespaces, as on Ubuntu 24.04 {seen}"
        remedy = f"give Python the profile in {_MANUAL}, or lift the restriction for all programs"
        return Obstacle(reason, f"{remedy}: sudo sysctl -w {_APPARMOR}=0")
    if step == "ioctl":
        reason = f"this process may make a namespace, but not its interface {seen}"
        return Obstacle(reason, f"as root in a container, add --cap-add NET_ADMIN; or {_ELSEWHERE}")
    return Obstacle(f"this system forbids user namespaces {seen}", _ELSEWHERE)


def _of_device(number: int) -> Obstacle:
    elsewhere = {
        errno.EACCES: f"run: sudo chmod 666 {_TUN}, which is its usual mode",
        errno.EPERM: "ask its administrator",
    }.get(number, "run: sudo modprobe tun")
    problem = "may not be opened" if number in (errno.EACCES, errno.EPERM) else "is missing"
    remedy = f"start a container with --device {_TUN}; on any other machine, {elsewhere}"
    return Obstacle(f"{_TUN} {problem}", remedy)
