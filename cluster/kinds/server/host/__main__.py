"""`python -P -m cluster.kinds.server.host`: see `host`. Only the supervisor starts it."""

import os

from cluster.kinds.server.host.host import main

if __name__ == "__main__":
    os._exit(main())  # the reader's thread must not keep the process
