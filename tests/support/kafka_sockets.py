"""A client of kafka-python that fails to start leaves a pair of sockets open.

Their warning would fail whichever test runs at the next full collection. A filter would also hide our own pairs.
"""

import sys
import weakref


def close_wakeups_of_dropped_clients():
    if (module := sys.modules.get("kafka.net.selector")) is None:
        return
    make = module.NetworkSelector.__init__

    def made(self, *args, **options):
        make(self, *args, **options)
        for end in (self._wakeup_r, self._wakeup_w):
            weakref.finalize(self, end.close)

    module.NetworkSelector.__init__ = made
