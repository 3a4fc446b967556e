"""For tests of the packet switch, which many containers forbid."""

import pytest

from cluster.switch.support import refusal

needs_packets = pytest.mark.skipif(bool(refusal()), reason=f"no network namespaces: {refusal()}")
