"""Tests the README's first table, and that the check notices an edited figure. scripts/lint runs this file."""

import contextlib
import io
import shutil
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import overview
import pages
from reports import MIN_PAIRS, THROUGHPUT, ReportError, Runs


def runs_with_gains(gains: dict[int, float], clients: int = overview.CLIENTS, pairs: int = MIN_PAIRS) -> Runs:
    runs = [
        {"system": system, "payload_bytes": size, "clients": clients, "repeat": repeat, THROUGHPUT: rate}
        for size, gain in gains.items()
        for repeat in range(pairs)
        for system, rate in [("ebpf", 1000 * gain), ("other", 1000)]
    ]
    return Runs("test", runs)


class Headline(unittest.TestCase):
    def test_worst_size_can_lie_between_the_ends(self) -> None:
        runs = runs_with_gains({64: 3, 1300: 0.5, 32_768: 2})
        self.assertEqual(overview.cells(runs, "other"), ["x3.00", "x0.50 at 1,300 bytes"])

    def test_unusual_number_of_clients_is_named(self) -> None:
        self.assertEqual(overview.cells(runs_with_gains({64: 3}, clients=64), "other")[0], "x3.00 with 64 clients")

    def test_too_few_pairs_give_no_figure(self) -> None:
        with self.assertRaises(ReportError):
            overview.cells(runs_with_gains({64: 3}, pairs=MIN_PAIRS - 1), "other")


class Check(unittest.TestCase):
    def test_edit_fails_the_check_until_regenerated(self) -> None:
        for edited, old, new in [("README.md", "| x", "| x1"), ("bench/results/gains.svg", 'cy="', 'cy="1')]:
            with self.subTest(edited), tempfile.TemporaryDirectory() as directory:
                root = Path(directory)
                for name in [*pages.PAGES, *pages.CHARTS]:
                    (root / name).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(pages.ROOT / name, root / name)
                (root / edited).write_bytes((root / edited).read_bytes().replace(old.encode(), new.encode(), 1))
                with mock.patch.object(pages, "ROOT", root), contextlib.redirect_stdout(io.StringIO()):
                    with self.assertRaises(ReportError):
                        pages.update(check=True)
                    pages.update(check=False)
                    pages.update(check=True)


if __name__ == "__main__":
    unittest.main()
