"""Tests of perf/publish, its tables and its plot."""

import io
import json
import tempfile
import unittest
from contextlib import redirect_stderr
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

from . import figures, harness, plot, publish, tables
from .figures import Benchmark

OUTPUT = """progress
| cell | × | µs | × |
| --- | --- | --- | --- |
| GET | 1.20 | 3 | 0.5 |

| | n |
|---|---|
| a | 1 |
| b | 2 |
"""


class Tables(unittest.TestCase):
    def test_every_table_of_an_output_is_parsed(self):
        self.assertEqual(tables.parse(OUTPUT), [[{"cell": "GET", "×": "1.20", "µs": "3", "× #2": "0.5"}],
                                                [{"": "a", "n": "1"}, {"": "b", "n": "2"}]])

    def test_a_repeated_title_is_published_without_its_number(self):
        table = figures.rounded_table(tables.parse(OUTPUT)[0])
        self.assertEqual(table.splitlines()[0], "| cell | × | µs | × |")

    def test_a_short_row_and_an_empty_table_are_errors(self):
        self.assertRaises(ValueError, tables.parse, OUTPUT + "| c |\n")
        self.assertRaises(ValueError, tables.render, ["a"], [])

    def test_losses_are_bold(self):
        self.assertEqual([*map(tables.speedup, (0.99, 0.996, 2))], ["**0.99**", "1.0", "2.0"])
        self.assertEqual([*map(tables.cost, (0.5, 1.04, 1.06))], ["0.50", "1.0", "**1.1**"])
        self.assertEqual(tables.against_peers(["1,200", "90", "2,000"]), ["**1,200**", "90", "2,000"])
        self.assertEqual(tables.against_peers(["9", "9", "10"]), ["9", "9", "10"])

    def test_figures_are_rounded_but_names_are_not(self):
        for cell, expected in [
            ("341733.40", "340,000"), ("1,255", "1,300"), ("9.96", "10"), ("0.996", "1.0"), ("0.174", "0.17"),
            ("0.00", "0"), ("0.013", "0.01"), ("3", "3"), ("0", "0"), ("1.21 (0.89 to 1.38)", "1.2 (0.89 to 1.4)"),
            ("456 to 459", "460"), ("Valkey 9.1.0", "Valkey 9.1.0"), ("1024 bytes", "1024 bytes"), ("", ""),
        ]:
            self.assertEqual(tables.rounded(cell), expected)
        self.assertEqual([tables.rounded(cell, 3) for cell in ("1.26", "103", "1234")], ["1.26", "103", "1,230"])

    def test_a_folded_table_keeps_every_row(self):
        folded = tables.side_by_side(["n"], [["1"], ["2"], ["3"]], 2)
        self.assertEqual(folded, "| n | n |\n|---|---|\n| 1 | 3 |\n| 2 |  |")


class Publishing(unittest.TestCase):
    def test_only_the_marked_blocks_change(self):
        document = "a\n<!-- figures: x -->\nold\n<!-- end -->\nb\n<!-- figures: y -->\n<!-- end -->\n"
        filled = publish.fill(document, {"x": r"\1", "y": "new"})
        self.assertEqual(filled, document.replace("old", r"\1").replace("y -->\n", "y -->\nnew\n"))
        self.assertRaises(KeyError, publish.fill, document, {"x": ""})

    def test_each_block_stands_once_in_the_documents(self):
        text = "".join((harness.ROOT / name).read_text() for name in publish.DOCUMENTS)
        self.assertCountEqual([found[2] for found in publish.BLOCK.finditer(text)], [*figures.BLOCKS, "setup"])

    def test_the_headline_leads_with_three_nodes(self):
        def record(names, rates):
            runs = {lane: [{"rps": rps, "noisy": False, "latency_us": {"p50": 1234}}] for lane, rps in rates.items()}
            cells = [{"cell": name, "failures": [], "runs": runs} for name in names]
            return json.dumps({"cells": cells, "facts": {"version of etcd": "etcd 3"}})

        outputs = {
            "three-nodes": record([lane[1] for lane in figures.CLUSTER_LANES],
                                  {"quorate-3": 12345, "etcd-3": 1000, "etcd-3, 800 calls": 100, "redis-wait": 24690}),
            "one-node": record([f"{name}-benchmark,P={depth}" for name in ("get", "set", "set-high")
                                for depth in (1, 64)], {"quorate": 30, "redis": 10, "valkey": 20}),
            "memory": tables.render(["", "q", "r", "v"], [["string of 32 bytes", "70", "101", "84"]]),
        }
        text = figures.headline(outputs)
        self.assertEqual(text.splitlines()[2], "| `SET`, one client | 12,000 | 1.2 | 12 | **0.50** |")
        self.assertIn("1.5 to 1.5 times the `GET` rate", text)
        self.assertIn("70 bytes, against 84", text)

    def test_a_missed_target_is_published_but_a_failure_is_not(self):
        missed = Benchmark(r"""sh -c 'printf "$0\n\n2 of 9 cells are below 1\n"; exit 1' BINARY""")
        self.assertTrue(publish.run(missed, Path("/q")).startswith("/q\n"))
        self.assertIsNone(publish.run(Benchmark("sh -c 'echo half; exit 1'"), Path("/q")))

    def test_a_second_run_repeats_only_changed_commands(self):
        with tempfile.TemporaryDirectory() as folder, redirect_stderr(io.StringIO()), mock.patch("os.sync"):
            def measure(binary, second):
                benchmarks = {"first": Benchmark("echo BINARY"), "second": Benchmark(second)}
                with mock.patch.object(figures, "BENCHMARKS", benchmarks):
                    return publish.measure(Path(binary), Path(folder))

            self.assertEqual(measure("/a", "echo 1"), {"first": "/a\n", "second": "1\n"})
            self.assertEqual(measure("/b", "echo 2"), {"first": "/a\n", "second": "2\n"})

    def test_a_failure_does_not_stop_the_later_benchmarks(self):
        benchmarks = {"first": Benchmark("false"), "second": Benchmark("echo 2")}
        with tempfile.TemporaryDirectory() as folder, redirect_stderr(io.StringIO()), mock.patch("os.sync"):
            with mock.patch.object(figures, "BENCHMARKS", benchmarks), self.assertRaisesRegex(SystemExit, "`false`"):
                publish.measure(Path("/q"), Path(folder))
            self.assertEqual([path.name for path in Path(folder).iterdir()], ["second.txt"])

    def test_the_plot_puts_a_higher_latency_higher(self):
        rows = [{"log": "synced", "requests/s": str(rate), "server": server, "p50 µs": str(us), "p99 µs": "100"}
                for rate in (1000, 2000) for server, us in (("fast", 50), ("slow", 5000))]
        lines = ElementTree.fromstring(plot.svg(rows)).findall(".//{*}polyline")
        heights = [[int(point.split(",")[1]) for point in line.attrib["points"].split()] for line in lines]
        self.assertEqual([len(line) for line in heights], [2] * 4)
        self.assertGreater(heights[0][0], heights[1][0])
        self.assertEqual(heights[2], heights[3])
