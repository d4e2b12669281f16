"""Loads the JSON reports of a benchmark series and computes statistics over their runs."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]
Rows = Iterator[list[object]]

THROUGHPUT = "throughput_rps"
P50, P99, CPU = "latency_us.p50", "latency_us.p99", "cpu_us_per_request"
P999 = "latency_us.p999"
MIN_PAIRS = 5
COMPARISON = ["UDP, requests/s", "eBPF, requests/s", "eBPF / UDP"]


def number(value: float) -> str:
    """Rounds to three significant digits and at most two decimals."""
    rounded = float(f"{value:.3g}")
    decimals = 0 if rounded >= 100 else 1 if rounded >= 10 else 2
    return f"{rounded:,.{decimals}f}"


class ReportError(Exception):
    """The tables cannot be generated from these reports."""


@dataclass(frozen=True)
class Runs:
    """A selection of one step's runs."""

    step: str
    runs: list[Json]

    def where(self, **fields: object) -> Runs:
        """Selects the runs with these values. `None` matches an absent field."""
        runs = [run for run in self.runs if all(run.get(key) == value for key, value in fields.items())]
        if not runs:
            raise ReportError(f"{self.step}.json has no run with {fields}")
        return Runs(self.step, runs)

    def group_by(self, *keys: str) -> list[tuple[tuple[Any, ...], Runs]]:
        """Groups the runs by the values of `keys`, in order of first appearance."""
        groups = dict.fromkeys(tuple(run[key] for key in keys) for run in self.runs)
        return [(values, self.where(**dict(zip(keys, values)))) for values in groups]

    def samples(self, metric: str) -> dict[int, float]:
        """Maps each repetition to its value of `metric`, a path such as `latency_us.p50`."""
        samples: dict[int, float] = {}
        for run in self.runs:
            if run["repeat"] in samples:
                raise ReportError(f"{self.step}.json varies a setting that its table does not show")
            value: Any = run
            for key in metric.split("."):
                value = value[key]
            samples[run["repeat"]] = value
        return samples

    def median(self, metric: str) -> float:
        return statistics.median(self.samples(metric).values())

    def ratio_quartiles(self, baseline: Runs, metric: str) -> list[float]:
        """The three quartiles of self / baseline, over pairs of runs from the same repetition."""
        ours, theirs = self.samples(metric), baseline.samples(metric)
        if 0 in theirs.values():
            raise ReportError(f"{self.step}.json has a baseline run whose {metric} is zero")
        ratios = [ours[repeat] / theirs[repeat] for repeat in ours.keys() & theirs.keys()]
        if len(ratios) < MIN_PAIRS:
            raise ReportError(f"a ratio needs {MIN_PAIRS} pairs of runs, but {self.step}.json has {len(ratios)}")
        return statistics.quantiles(ratios, method="inclusive")


# The steps, by prefix, whose runs are compared only with each other.
SELF_CONTAINED = (
    "sizes",
    "leaseless",
    "reads",
    "encryption-cost",
    "defaults-",
    "peak-",
    "interfaces",
    "stalls",
    "synced-peers",
    "adapters-raft",
    "peers-",
    "embedded-",
)


class Series:
    """The reports in a directory. `steps.tsv` lists each step's name, commit and command.

    All steps must share one commit, except the `SELF_CONTAINED` ones. The table `build` names the commits.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.commands: dict[str, str] = {}
        self.commits: dict[str, str] = {}
        for line in (directory / "steps.tsv").read_text().splitlines():
            if line.count("\t") != 2:
                raise ReportError(f"steps.tsv: expected a name, a commit and a command, but found {line!r}")
            step, commit, command = line.split("\t")
            self.commands[step] = command
            self.commits[step] = commit
        if len({commit for step, commit in self.commits.items() if not step.startswith(SELF_CONTAINED)}) > 1:
            raise ReportError(f"all reports must be from one commit, but steps.tsv lists {self.commits}")

    def report(self, step: str) -> Json:
        if step not in self.commands:
            raise ReportError(f"step {step} is missing; run scripts/bench --out bench/results --only {step}")
        try:
            report: Json = json.loads((self.directory / f"{step}.json").read_text())
        except json.JSONDecodeError as error:
            raise ReportError(f"{step}.json: {error}") from error
        if "host" in report and report["host"]["commit"] != self.commits[step]:
            raise ReportError(f"{step}.json is from commit {report['host']['commit']}, not {self.commits[step]}")
        if any(run.get("errors") for run in report.get("runs", [report])):
            raise ReportError(f"{step}.json records wrong or missing responses")
        return report

    def runs(self, step: str) -> Runs:
        return Runs(step, self.report(step)["runs"])

    def runs_with(self, step: str, field: str) -> Runs:
        """Returns a step's runs, each with its element of the report's list `field`."""
        report = self.report(step)
        return Runs(step, [{**run, field: value} for run, value in zip(report["runs"], report[field])])


def median(runs: Runs, metric: str = THROUGHPUT) -> str:
    return number(runs.median(metric))


def ratio(runs: Runs, baseline: Runs, metric: str = THROUGHPUT) -> str:
    low, middle, high = map(number, runs.ratio_quartiles(baseline, metric))
    return f"x{middle} ({low}-{high})"


def udp_and_ebpf(runs: Runs) -> tuple[Runs, Runs]:
    return runs.where(backend="udp"), runs.where(backend="ebpf")


def comparison(runs: Runs) -> list[str]:
    """The cells under the headings COMPARISON."""
    udp, ebpf = udp_and_ebpf(runs)
    return [median(udp), median(ebpf), ratio(ebpf, udp)]
