"""`python -m raftdeck`: the same program as the command `raftdeck`."""

import os
import sys

from raftdeck_entry import main

if __name__ == "__main__":
    # `-m` puts the working directory first, where a user's `cluster.py` would hide raftdeck's package.
    if (
        not sys.flags.safe_path
        and os.path.isdir(sys.path[0])
        and os.path.samefile(sys.path[0], ".")
    ):
        del sys.path[0]
    sys.exit(main())
