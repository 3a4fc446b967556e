"""`python -P -m cluster.external.switch`: see `main`. Only the supervisor starts it."""

import sys

from cluster.external.switch.main import main

if __name__ == "__main__":
    sys.exit(main())
