"""A benchmark replaces its result."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from . import main, memory, results, servers, snapshot, tls
from .session import CellResult, Session

PROGRAM = servers.Program("quorate", "quorate 1", Path("/nonexistent"), None)


def run_table(figure):
    def measure(running, cells):
        running.results = [CellResult(cells[0], {"quorate": [{"rps": figure, "noisy": False}]})]

    with mock.patch.object(Session, "measure", measure):
        return main.main(["--servers", "quorate", "--cells", "get-server-bound,P=1"])


def run_snapshot(figure):
    def measure(running, _rounds):
        running.results, running.rate = [SimpleNamespace()], figure

    with mock.patch.object(snapshot.SnapshotSession, "measure", measure):
        with mock.patch.object(snapshot, "markdown", lambda _name, facts, _running: str(facts)):
            return snapshot.main([])


def run_memory(figure):
    with mock.patch.multiple(memory, programs=lambda _options: [PROGRAM], measure=lambda *_given: (figure, 0)):
        return memory.main([])


def run_tls(figure):
    measured = {(test, name): [(figure, 1)] for test in tls.TESTS for name in ("quorate", "redis")}
    with mock.patch.object(tls, "measure", lambda *_given: measured):
        with mock.patch.multiple(servers, find_installed=Path, version_of=str):
            return tls.main([])


class Results(unittest.TestCase):
    def test_a_second_run_replaces_the_undated_result_of_the_first(self):
        for run, files in (
            (run_table, ["quorate.json", "quorate.md"]),
            (run_snapshot, ["snapshot.json", "snapshot.md"]),
            (run_memory, ["memory.md"]),
            (run_tls, ["tls.md"]),
        ):
            with self.subTest(files[-1]), contextlib.ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "results"
                stack.enter_context(mock.patch.object(results, "DIRECTORY", directory))
                stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
                stack.enter_context(contextlib.redirect_stderr(io.StringIO()))
                stack.enter_context(mock.patch.multiple(
                    main, program=lambda *_given: PROGRAM, build_generator=str, signal=mock.DEFAULT,
                    check_cpus=mock.DEFAULT, commit=str,
                ))
                self.assertEqual([run(98761), run(98762)], [0, 0])
                self.assertEqual(sorted(path.name for path in directory.iterdir()), files)
                text = (directory / files[-1]).read_text().replace(",", "")
                self.assertIn("98762", text)
                self.assertNotIn("98761", text)

    def test_git_ignores_them(self):
        ignored = (results.DIRECTORY.parent / ".gitignore").read_text().splitlines()
        self.assertIn(f"/{results.DIRECTORY.name}", ignored)
