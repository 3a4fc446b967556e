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


def main(module: str, run_dir: Path, supervisor_pid: int) -> None:
    """Load the module's imports, report readiness on the socket that is stdin, and then fork on request."""
    if not die_with_parent(supervisor_pid):  # the supervisor has ended already
        return
    gc.disable()  # until the code is loaded, a collection finds next to nothing
    runpy.run_module(module)  # not as `__main__`, so the program does not start
    gc.freeze()  # otherwise a collection would copy the pages that its forks share
    requests = socket.socket(fileno=0)
    requests.send(b"!")
    serve(requests, supervisor_pid, run_dir, module)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]))
