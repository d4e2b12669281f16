"""Defines the tables for emulated links."""

import statistics
from collections.abc import Iterator

from reports import Json, Rows, Series, number

LINK_STEPS = ["links-network", "links-catchup"]
LINK_LOADS = {
    "catchup-idle": ("a follower fetches 50 MB", 30),
    "catchup-writes": ("a follower fetches 50 MB, under writes", 30),
    "catchup-5mbit": ("a follower fetches 5 MB, 5 Mbit/s with a queue of 30 kB", 0),
    "20mbit": ("32 KiB, 8 connections, 20 Mbit/s", 0),
    "20mbit-tcp": ("the same with a competing BBR flow", 0),
    "20mbit-cubic": ("the same with a competing CUBIC flow", 0),
    "20mbit-cubic-rtt30": ("the same with a CUBIC flow and a queue of 75 kB", 30),
    "loss-32k": ("32 KiB, 32 connections, 1 % loss", 30),
    "changing-rtt": ("32 KiB, 32 connections, 200 Mbit/s", "2 and 40 in turn"),
    "reorder-0": ("32 KiB, 16 UDP clients, `memory`", 10),
    "reorder-1": ("the same with 1 % reordering", 10),
    "loss-follower": ("64 B, 1 connection to a follower, 1 % loss", 0),
    "raw-tcp-rtt30": ("for comparison, one plain TCP flow", 30),
}
# These metrics of the links report are summed over the runs.
TOTALS = ["errors", "failed runs"]


def link_metrics(runs: list[Json]) -> Iterator[str]:
    for metric in dict.fromkeys(name for run in runs for name in run):
        values = [run[metric] for run in runs if metric in run]
        if metric not in TOTALS:
            yield f"{metric}: {number(statistics.median(values))}"
        elif any(values):
            yield f"*{metric}: {sum(values):,}*"


def links(series: Series) -> Rows:
    yield ["load", "RTT, ms", "result"]
    for step in LINK_STEPS:
        for row, runs in series.report(step)["rows"].items():
            yield [*LINK_LOADS[row], "; ".join(link_metrics(runs["new"]))]
