"""A forker that first loads the imports of one more module (`Starter.preload`).

    python -P -m cluster.emulator.supervisor.children.preload MODULE RUN_DIR SUPERVISOR_PID

Its stdin is the socket for requests, on which it sends one byte when it is ready.
"""

import gc
import runpy
import socket
import sys
from pathlib import Path

from cluster.emulator.supervisor.children.forker import serve
from node.system.orphans import die_with_parent

if __name__ == "__main__" and die_with_parent(int(sys.argv[3])):
    gc.disable()  # until the code is loaded, a collection finds next to nothing
    runpy.run_module(sys.argv[1])
    gc.freeze()  # otherwise a collection would copy the pages that its forks share
    requests = socket.socket(fileno=0)
    requests.send(b"!")
    serve(requests, int(sys.argv[3]), Path(sys.argv[2]), sys.argv[1])
