"""Which values of the header Host the HTTP ports accept."""

import socket

from cluster.services.common.host_header import is_own_host


def test_only_names_that_no_stranger_can_own_are_accepted(tmp_path):
    hosts = tmp_path / "hosts"
    hosts.write_text("127.0.0.1\tlocalhost Etcd.Corp.example # other.example\n\n#::1 old.example\n")
    own = ["127.0.0.1:2379", "[::1]:1", "0.0.0.0", "LOCALHOST.", "n1.localhost", "etcd:2379", "etcd.corp.example:80",
           "host.docker.internal", "etcd.local", "x.svc", "127.0.0.1.nip.io", "localtest.me", socket.gethostname()]  # fmt: skip
    foreign = ["other.example", "old.example", "127.0.0.1.other.example", "localhost.other.example", "a.nolocalhost",
               "localhost:1@other.example", "1.2.3.4.127.0.0.1.nip.io", "alocaltest.me", ""]  # fmt: skip
    assert [name for name in own + foreign if is_own_host(name, hosts)] == own
    assert not is_own_host("etcd.corp.example", tmp_path / "missing")
