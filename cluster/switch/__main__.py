"""`python -P -m cluster.switch`: see `main`. Only the supervisor starts it."""

import sys

from cluster.switch.main import main

if __name__ == "__main__":
    sys.exit(main())
