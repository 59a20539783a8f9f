"""Runs redis-py's own tests of JSON and Bloom filters: `redis_py_suites.py ADDRESS PROTOCOL`.

scripts/install fetches them. Their conditions on versions are removed, and the run fails unless all of them pass.
"""

import re
import sys
from pathlib import Path

import pytest
import redis

SUITE = Path(redis.__file__).parents[1] / "suite"
EXPECTED_PASSES = {"test_json.py": 60, "test_bloom.py": 8}
OTHER_SKETCHES = re.compile(r"test_(cf|cms|topk|tdigest)")
# These test Bloom filters first, and then the other sketches.
ENDING_AT_A_CUCKOO_FILTER = {"test_create", "test_bf_reserve", "test_bf_false_flags_are_not_sent"}


class Selection:
    def __init__(self):
        self.passes = dict.fromkeys(EXPECTED_PASSES, 0)

    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if not OTHER_SKETCHES.match(item.name)]
        for item in items:
            item.own_markers[:] = [mark for mark in item.own_markers if mark.name != "skipif"]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        if item.name not in ENDING_AT_A_CUCKOO_FILTER:
            return (yield)
        with pytest.raises(redis.ResponseError, match=r"'cf\.\w+' is not supported"):
            yield

    def pytest_runtest_logreport(self, report):
        if report.when == "call" and report.passed:
            self.passes[Path(report.fspath).name] += 1


address, protocol = sys.argv[1:]
selection = Selection()
options = [f"--redis-url=redis://{address}", f"--redis-mod-url=redis://{address}", f"--protocol={protocol}"]
options += ["-q", "-rs", "--tb=short", "--disable-warnings", "-p", "no:cacheprovider"]
status = pytest.main([*options, *(str(SUITE / "tests" / name) for name in EXPECTED_PASSES)], plugins=[selection])
assert status == 0 and selection.passes == EXPECTED_PASSES, selection.passes
print("all well")
