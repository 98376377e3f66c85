"""Code that runs in a user's test process must use ``real_clock``, because tests replace the other clocks."""

import re

import pytest

from tests.support.running_pool import ROOT

IN_THE_TEST_PROCESS = [
    *("client/**/*", "data_directory/*", "testing/**/*", "seed/*", "tools/reuse/*", "tools/access_report/*"),
    *("cloud/client", "cloud/deploy/deploying", "cloud/region_controls"),
    *("tools/chaos/background", "tools/chaos/injector", "tools/chaos/lost_writes", "tools/chaos/under_test"),
    *("tools/chaos/arrivals", "tools/chaos/faults/*", "tools/chaos/recovery", "status/**/*"),
    *("tools/chaos/client_requests", "tools/chaos/misses", "tools/chaos/partial_recovery"),
]
PROCESS_CLOCK = re.compile(r"\b(time\.(time|monotonic|perf_counter)|(datetime|timestamps)\.now)")


@pytest.mark.parametrize("pattern", IN_THE_TEST_PROCESS)
def test_no_replaceable_clock_is_read(pattern):
    files = [file for file in ROOT.glob(f"hsm_pool/{pattern}.py") if file.stem != "real_clock"]
    assert files
    readers = [file.name for file in files if PROCESS_CLOCK.search(file.read_text())]
    assert not readers, "use hsm_pool.client.real_clock"
