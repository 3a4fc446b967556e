"""What `doctor` and `up` say where the switch cannot make its namespaces."""

import errno
import json
import platform
import subprocess
import sys

import pytest

from cluster.external.switch import support
from node.system.restrictions import Restrictions
from tests.support.commands import RAFTDECK
from tests.support.packets import needs_packets

UNSHARE = {"x86_64": 272, "aarch64": 97}.get(platform.machine())
AS_IN_DOCKER = f"""
import ctypes, os, struct, sys
steps = (0x20, 0, 0, 0), (0x15, 0, 1, {UNSHARE}), (6, 0, 0, 0x50000 | {errno.EPERM}), (6, 0, 0, 0x7FFF0000)
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
prctl = ctypes.CDLL(None).prctl
assert prctl(38, 1, 0, 0, 0) == prctl(22, 2, struct.pack("HP", 4, ctypes.addressof(code)), 0, 0) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
WITHOUT_USER_NAMESPACES = """
import ctypes, os, pathlib, sys
user, group = os.geteuid(), os.getegid()
assert ctypes.CDLL(None).unshare(0x10000000) == 0
for name, text in ("setgroups", "deny"), ("uid_map", f"1234 {user} 1"), ("gid_map", f"1234 {group} 1"):
    pathlib.Path("/proc/self", name).write_text(text)
pathlib.Path("/proc/sys/user/max_user_namespaces").write_text("0")  # that of the new namespace
os.execv(sys.argv[1], sys.argv[1:])
"""
APPARMOR = {"sys/kernel/apparmor_restrict_unprivileged_userns": "1\n"}
FILTERED = {"self/status": "NoNewPrivs:\t0\nSeccomp:\t2\n"}


@needs_packets
@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.skipif(UNSHARE is None, reason="needs Linux on x86-64 or ARM64")
@pytest.mark.parametrize(
    ("jail", "reason", "remedy"),
    [
        (AS_IN_DOCKER, "a seccomp filter forbids", "--security-opt seccomp=unconfined"),
        (WITHOUT_USER_NAMESPACES, "user.max_user_namespaces is 0", "sudo sysctl -w user.max_user"),
    ],
    ids=["seccomp", "limit"],
)
def test_doctor_and_up_name_what_forbids_namespaces(home, jail, reason, remedy):
    def run(*words):
        command = [sys.executable, "-c", jail, *RAFTDECK, *words]
        return subprocess.run(command, cwd=home, capture_output=True, text=True, check=False)

    (found,) = [
        x for x in json.loads(run("doctor", "--json").stdout)["checks"] if x["name"] == "packets"
    ]
    assert (found["verdict"], reason in found["found"], remedy in found["remedy"]) == (
        "unusual",
        True,
        True,
    )
    (home / "a.toml").write_text('network = "packets"\n[[run]]\ncommand = "sleep 600"\n')
    done = run("up", "--server", "a.toml", "--data", "data", "--detach")
    assert (done.returncode, reason in done.stderr, remedy in done.stderr) == (4, True, True), (
        done.stderr
    )
    assert not (home / "data").exists()


@pytest.mark.parametrize(
    ("step", "number", "files", "remedy"),
    [
        ("/proc/self/setgroups", errno.EACCES, APPARMOR, "apparmor_restrict_unprivileged_userns=0"),
        ("/proc/self/uid_map", errno.EPERM, APPARMOR | FILTERED, "apparmor_restrict"),
        ("unshare", errno.EPERM, APPARMOR, "apparmor_restrict"),
        ("ioctl", errno.EPERM, APPARMOR, "apparmor_restrict"),
        ("unshare", errno.EPERM, APPARMOR | FILTERED, "seccomp=unconfined --device /dev/net/tun"),
        ("unshare", errno.EPERM, {"sys/kernel/unprivileged_userns_clone": "0\n"}, "userns_clone=1"),
        ("unshare", errno.ENOSPC, {"sys/user/max_net_namespaces": "0\n"}, "max_net_namespaces="),
        ("unshare", errno.EINVAL, APPARMOR, "use a Linux that allows"),
        ("ioctl", errno.EPERM, FILTERED, "--cap-add NET_ADMIN"),
        ("/dev/net/tun", errno.ENOENT, APPARMOR, "modprobe tun"),
        ("/dev/net/tun", errno.EACCES, {}, "chmod 666"),
    ],
)
def test_each_symptom_gets_its_remedy(tmp_path, step, number, files, remedy):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert remedy in support.explain(step, number, Restrictions(tmp_path)).remedy


def test_another_system_is_sent_to_linux(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    assert "only Linux" in support.obstacle.__wrapped__().reason
