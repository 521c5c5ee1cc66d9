"""The clock of all timeouts and leases, which keeps running while a test fakes the time.

Tools such as freezegun replace `time.monotonic`, also in the modules that have imported it. A client would
then never time out, and would keep times of the far future for the tests that follow.
"""

import time
from collections.abc import Callable
from functools import partial

#: Returns the seconds that the real `time.monotonic` would.
monotonic: Callable[[], float]

if hasattr(time, "clock_gettime"):
    # macOS has the first clock, and uses it for `time.monotonic`.
    monotonic = partial(time.clock_gettime, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC))
else:
    # Windows has no other source. Inside a `partial`, freezegun at least does not find the function.
    monotonic = partial(time.monotonic)
