"""`python -P -m cluster.gateways.servers`: see `host`. Only the supervisor starts it."""

import os

from cluster.gateways.servers.host import main

if __name__ == "__main__":
    os._exit(main())  # the reader's thread must not keep the process
