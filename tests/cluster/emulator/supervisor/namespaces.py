"""A network of hosts in namespaces, with no route outside and no link to the machine's network."""

import json
import os
import subprocess
from pathlib import Path

from tests.support.refusals import need_namespaces
from tests.support.tools import need

SUBNET = "10.77.0.0/24"
HEAD = "10.77.0.2"
"""The address of the bridge, in the namespace of the test itself."""
_OUTSIDE = "OUTER_NETWORK_NAMESPACE"
_UNSHARE = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
# The shell stays as process 1, and reaps orphans. Its end kills whatever a test has left.
_INIT = """set -e
[ ! -e /etc/resolv.conf ] || mount --bind /dev/null /etc/resolv.conf
mount -t tmpfs none /run
"$@"
exit
"""


def run_isolated(*command, **options):
    """Run a command in new namespaces. Skip the test where that is impossible."""
    need("unshare", "nsenter", "ip")
    inside = [*_UNSHARE, "sh", "-c", _INIT, "init"]
    trial = "ip netns add one && ip link add type bridge && ip link add type veth"
    need_namespaces(*inside, "sh", "-c", trial)
    environment = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")}
    environment[_OUTSIDE] = _namespace()
    return subprocess.run([*inside, *command], env=environment, check=False, **options)


def _namespace():
    return str(Path("/proc/self/ns/net").readlink())


def ip(words):
    rows = json.loads(subprocess.check_output(["ip", "-json", *words.split()]) or "[]")
    return [row for row in rows if row]  # a row that a filter rejects is empty


class Network:
    """A bridge, and a namespace with a veth pair for each host but the head."""

    def __init__(self):
        if os.environ.get(_OUTSIDE) in (None, _namespace()) or ip("link show up"):
            raise RuntimeError("this needs an empty network namespace; use run_isolated")
        self._hosts = {HEAD}
        ip("link add name wire address 02:00:00:00:00:02 type bridge")
        self._configure("", HEAD)

    def enter(self, host):
        """Connect a host. Return the beginning of a command that runs there."""
        if host == HEAD:
            return []
        if host not in self._hosts:
            self._hosts.add(host)
            ip(f"netns add {host}")
            ip(f"link add name {host} up type veth peer name wire netns {host}")
            self._configure(f"-n {host}", host)
        self.heal(host)
        return ["nsenter", f"--net=/run/netns/{host}"]

    def cut(self, host):
        """Drop all packets from and to a host. Its link stays up, and no connection is reset."""
        ip(f"link set dev {host} nomaster")
        ip(f"link set dev {host} arp off")

    def heal(self, host):
        ip(f"link set dev {host} master wire")

    def _configure(self, where, host):
        ip(f"{where} address add {host}/24 dev wire")
        for link in ("lo", "wire"):
            ip(f"{where} link set dev {link} up")
        assert {link["ifname"] for link in ip(f"{where} link show up")} == {"lo", "wire"}
        assert [route["dst"] for route in ip(f"{where} route")] == [SUBNET]
        assert {route["dst"] for route in ip(f"{where} -6 route")} <= {"fe80::/64", "::1"}
