"""Tests of the figures of `perf/failover --broken-links`. They need no network."""

import math
import unittest

from . import broken_links, figures
from .broken_links import Outcome


def every_tenth(start_s, end_s):
    return [tenth / 10 for tenth in range(10 * start_s, 10 * end_s + 1)]


class BrokenLinks(unittest.TestCase):
    def test_writes_that_pass_before_the_fault_takes_hold_are_no_recovery(self):
        self.assertEqual(broken_links.steady_since([0.06, 0.08, *every_tenth(2, 5)]), 2)
        self.assertIsNone(broken_links.steady_since([0.06, *every_tenth(2, 4), 9]))
        self.assertIsNone(broken_links.steady_since([]))

    def test_a_round_that_gave_up_is_a_lower_bound(self):
        def summary(*seconds):
            return broken_links.summary([Outcome(one, "") for one in seconds])

        self.assertEqual(summary(1.2, math.inf, 0.9), ["1,200", "900 to 15,000+"])
        self.assertEqual(summary(math.inf, math.inf), ["15,000+", "15,000+"])
        self.assertEqual(summary(), ["–", "–"])

    def test_only_a_loss_against_etcd_is_bold(self):
        output = "| quorate, ms | etcd, ms |\n|---|---|\n| 1,100 | 900 |\n| 1,200 | 15,000+ |\n| 1,300 | – |\n"
        self.assertIn("| **1,100** | 900 |\n| 1,200 | 15,000+ |\n| 1,300 | – |",
                      figures.broken_links({"broken-links": output}))
