"""`python -P -m cluster.external.maelstrom`: see `cluster.external.maelstrom.host`. Only the supervisor starts it."""

import os

from cluster.external.maelstrom.host import main

if __name__ == "__main__":
    os._exit(main())  # the thread of a failed log must not keep the process
