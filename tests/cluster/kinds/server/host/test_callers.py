"""Which processes count as those of a server."""

import subprocess
import sys

import pytest

from cluster.kinds.server.host.callers import Callers

HOST = """
import os, socket, sys
os.setsid()
link = socket.create_connection(("127.0.0.1", int(sys.argv[1]))) if sys.argv[1:] else socket.create_server(("127.0.0.1", 0))
link.set_inheritable(True)
if os.fork():
    os.wait()
else:
    print(link.getsockname()[1], flush=True)
    if sys.stdin.readline():
        os.execlp("sh", "sh", "-c", "echo started; read line")
"""


@pytest.mark.long(1)
@pytest.mark.process
def test_a_child_of_a_host_is_a_server_only_after_its_exec(tmp_path):
    def host(*words):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen([sys.executable, "-ISc", HOST, *words], text=True, **pipes)

    def start_program(process):
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "started\n"

    with host() as first:
        port = int(first.stdout.readline())
        start_program(first)
        with host(str(port)) as second:
            second.stdout.readline()
            for node, process in enumerate((first, second), 1):
                (tmp_path / f"n{node}.host").write_text(str(process.pid))
            callers = Callers(tmp_path, 1, (1, 2), {port: "peer"})
            assert callers.survey(beyond_tcp=False).bypasses == []
            start_program(second)
            assert "n2 bypasses" in callers.survey(beyond_tcp=False).bypasses[0]
