"""Where benchmarks keep their results: one file for each, untracked, replaced by its next run."""

from pathlib import Path

DIRECTORY = Path(__file__).resolve().parents[1] / "results"


def directory() -> Path:
    """Creates it if it is missing."""
    DIRECTORY.mkdir(exist_ok=True)
    return DIRECTORY
