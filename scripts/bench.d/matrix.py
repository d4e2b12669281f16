"""Defines the tables for emulated links: this tree alone, and versus etcd and openraft."""

import statistics
from collections.abc import Iterator

from reports import THROUGHPUT, Json, ReportError, Rows, Series, number

LINK_STEPS = ["links-local", "links-writes", "links-catchup"]
LINK_LOADS = {
    **{f"32k-rtt{rtt}": ("32 KiB, 32 writers", rtt) for rtt in (0, 1, 30)},
    **{f"pipelined-rtt{rtt}": ("64 B, 50 pipelines of 64", rtt) for rtt in (0, 30)},
    "pipelined-memory": ("64 B, 50 pipelines of 64, `memory`", 0),
    "1mb-rtt30": ("1 MB, 1 writer", 30),
    "1mb-x8-rtt30": ("1 MB, 8 writers", 30),
    **{f"single-rtt{rtt}": ("64 B, 1 writer", rtt) for rtt in (0, 1, 30)},
    "catchup-idle": ("catching up 50 MB", 30),
    "catchup-writes": ("catching up 50 MB under writes", 30),
    "20mbit": ("32 KiB, 8 writers, 20 Mbit/s", 0),
    "20mbit-tcp": ("the same with a competing TCP flow", 0),
    "loss-follower": ("64 B, 1 writer at a follower, 1 % loss", 0),
    "memory-unbatched": ("64 B, 16 clients, batch 1, 5 replicas, `memory`", 0),
    "memory-batched": ("64 B, 64 clients, 5 replicas, `memory`", 0),
    "raw-disk": ("raw disk", "-"),
    "raw-tcp-rtt30": ("one plain TCP flow", 30),
}
# These metrics of the links report are summed over the runs.
TOTALS = ["errors", "failed runs"]

# The unit, the field of a run, and the divisor that converts the field to the unit.
BANDWIDTH, RATE = ("MB/s", "mb_per_second", 1), ("writes/s", THROUGHPUT, 1)
P50, P99 = ("p50 ms", "latency_us.p50", 1000), ("p99 ms", "latency_us.p99", 1000)
PEER_METRICS = {
    **{f"peers-32k-rtt{rtt}": [BANDWIDTH, P99] for rtt in (0, 1, 30)},
    **{f"peers-64b-rtt{rtt}": [RATE, P99] for rtt in (0, 30)},
    "peers-1mb-rtt30": [P50],
    "peers-single-rtt0": [P50, P99],
}
PEER_STEPS = list(PEER_METRICS)


def gain(unit: str, pairs: list[tuple[float, float]]) -> str:
    """The median and range of the factor by which the first of each pair is better. A loss is bold."""
    is_rate = unit.endswith("/s")
    fractions = pairs if is_rate else [(theirs, ours) for ours, theirs in pairs]
    factors = [dividend / divisor for dividend, divisor in fractions if divisor]
    if not factors:
        return "-"
    middle = statistics.median(factors)
    text = f"x{number(middle)}"
    if len(factors) > 1:
        text += f" ({number(min(factors))}-{number(max(factors))})"
    return f"**{text}**" if round(middle, 2) < 1 else text


def link_metrics(runs: list[Json]) -> Iterator[str]:
    for metric in dict.fromkeys(name for run in runs for name in run):
        values = [run[metric] for run in runs if metric in run]
        if metric not in TOTALS:
            yield f"{metric}: {number(statistics.median(values))}"
        elif any(values):
            yield f"**{metric}: {sum(values):,}**"


def links(series: Series) -> Rows:
    yield ["load", "RTT, ms", f"result at `{series.commit}`"]
    for step in LINK_STEPS:
        for row, runs in series.report(step)["rows"].items():
            yield [*LINK_LOADS[row], "; ".join(link_metrics(runs["new"]))]


def peers(series: Series) -> Rows:
    yield ["value, bytes", "writers", "RTT, ms", "metric", f"Electrode `{series.commit}`", "etcd", "openraft", "gain over etcd", "gain over openraft"]
    for step, metrics in PEER_METRICS.items():
        runs = series.runs(step)
        if not all(run["requests"] for run in runs.runs):
            raise ReportError(f"{step}.json has a run without responses")
        first = runs.runs[0]
        load = [f"{first['payload_bytes']:,}", f"{first['clients']:,}", f"{first['links']['rtt_ms']:g}"]
        for line, (unit, field, divisor) in enumerate(metrics):
            ours, *others = (runs.where(system=system).samples(field) for system in ("ebpf", "etcd", "openraft"))
            medians = (number(statistics.median(samples.values()) / divisor) for samples in (ours, *others))
            gains = (gain(unit, [(ours[repeat], theirs[repeat]) for repeat in ours]) for theirs in others)
            yield [*(["", "", ""] if line else load), unit, *medians, *gains]


def raw_disk(series: Series) -> Rows:
    yield ["raw disk with `fdatasync`", "median", "range"]
    disks = [series.runs(step).runs[0]["raw_disk"] for step in PEER_STEPS]
    for label, field, divisor in [
        (f"MB/s for each of {disks[0]['writers']} writers of 1 MiB blocks", "mb_per_second", 1),
        ("ms for one 64-byte append", "sync_us", 1000),
    ]:
        values = [disk[field] / divisor for disk in disks]
        yield [label, number(statistics.median(values)), f"{number(min(values))}-{number(max(values))}"]
