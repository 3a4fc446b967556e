"""`python -P -m cluster.kinds.program`: see `cluster.kinds.program.host`. Only the supervisor starts it."""

import os

from cluster.kinds.program.host import main

if __name__ == "__main__":
    os._exit(main())  # the thread of a failed log must not keep the process
