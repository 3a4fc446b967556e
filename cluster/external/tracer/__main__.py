"""The tracer's process: `python -m cluster.external.tracer ROOT SIDE MODE SOCKET OWNER`. Only `disk` starts it."""

import signal
import socket
import sys
from pathlib import Path
from typing import cast

from cluster.external.tracer.calls import Mode
from cluster.external.tracer.tracer import Tracer
from node.system.orphans import die_with_parent

if __name__ == "__main__":
    root, side, mode, descriptor, owner = sys.argv[1:]
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)  # the program needs its tracer while it shuts down
    if die_with_parent(int(owner)):
        with socket.socket(fileno=int(descriptor)) as channel:
            Tracer(Path(root), Path(side), cast("Mode", mode), channel).run()
