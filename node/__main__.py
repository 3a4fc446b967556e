"""`python -P -m node`: see `node.process.main`."""

import sys

from node.process.main import main

if __name__ == "__main__":
    sys.exit(main())
