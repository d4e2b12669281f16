"""Defines the tables for emulated links: this tree versus a release, and versus etcd and openraft."""

import statistics
from collections.abc import Iterator

from reports import THROUGHPUT, Json, ReportError, Rows, Series, number

LINK_STEPS = ["links-local", "links-writes", "links-network", "links-catchup"]
LINK_LOADS = {
    **{f"32k-rtt{rtt}": ("32 KiB, 32 writers", rtt) for rtt in (0, 1, 30)},
    **{f"pipelined-rtt{rtt}": ("64 B, 50 pipelines of 64", rtt) for rtt in (0, 30)},
    "pipelined-memory": ("64 B, 50 pipelines of 64, `memory`", 0),
    "1mb-rtt30": ("1 MB, 1 writer", 30),
    "1mb-x8-rtt30": ("1 MB, 8 writers", 30),
    **{f"single-rtt{rtt}": ("64 B, 1 writer", rtt) for rtt in (0, 1, 30)},
    "catchup-idle": ("catching up 50 MB", 30),
    "catchup-writes": ("catching up 50 MB under writes", 30),
    "catchup-5mbit": ("catching up 5 MB, 5 Mbit/s with a queue of 30 kB", 0),
    "20mbit": ("32 KiB, 8 writers, 20 Mbit/s", 0),
    "20mbit-tcp": ("the same with a competing BBR flow", 0),
    "20mbit-cubic": ("the same with a competing CUBIC flow", 0),
    "20mbit-cubic-rtt30": ("the same with a queue of 75 kB", 30),
    "loss-32k": ("32 KiB, 32 writers, 1 % loss", 30),
    "changing-rtt": ("32 KiB, 32 writers, 200 Mbit/s", "2 and 40"),
    "reorder-0": ("32 KiB, 16 clients, `memory`", 10),
    "reorder-1": ("the same with 1 % reordering", 10),
    "memory-32k": ("32 KiB, 32 clients, `memory`", 0),
    "memory-32k-redis": ("32 KiB, 32 writers, `memory`", 0),
    "process-16": ("64 B, 16 clients, `process`", 0),
    "disk-x3": ("64 B, 16 clients", 0),
    "disk-x5": ("64 B, 16 clients, 5 replicas", 0),
    "one-memory": ("64 B, 1 client, `memory`", 0),
    "one-tmpfs": ("64 B, 1 client, `disk` on tmpfs", 0),
    "loss-follower": ("64 B, 1 writer at a follower, 1 % loss", 0),
    "memory-unbatched": ("64 B, 16 clients, batch 1, 5 replicas, `memory`", 0),
    "memory-batched": ("64 B, 64 clients, 5 replicas, `memory`", 0),
    "raw-disk": ("raw disk", "-"),
    "raw-tcp-rtt30": ("one plain TCP flow", 30),
}
TAIL_LOADS = {"tail-disk": "`disk`", "tail-memory": "`memory`", "raw-syncs": "three loops of `fdatasync`, without replicas"}
TAIL_METRICS = ["p50 ms", "p90 ms", "p99 ms", "control stalls/s", "longest stall, ms"]
# These metrics of the links report are summed over the runs.
TOTALS = ["errors", "failed runs"]

# The unit, the field of a run, and the divisor that converts the field to the unit.
BANDWIDTH, RATE = ("MB/s", "mb_per_second", 1), ("writes/s", THROUGHPUT, 1)
P50, P99 = ("p50 ms", "latency_us.p50", 1000), ("p99 ms", "latency_us.p99", 1000)
PEER_METRICS = {
    **{f"peers-32k-rtt{rtt}": [BANDWIDTH, P99] for rtt in (0, 1, 30)},
    **{f"peers-loss-{tcp}": [BANDWIDTH, P99] for tcp in ("cubic", "bbr")},
    "peers-1kb-rtt0": [RATE, P99],
    "peers-64b-x64": [RATE, P99],
    **{f"peers-64b-rtt{rtt}": [RATE, P99] for rtt in (0, 30)},
    "peers-1mb-rtt30": [P50],
    "peers-single-rtt0": [RATE, P50, P99],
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
    release = series.report(LINK_STEPS[0])["old"]
    yield ["load", "RTT, ms", f"result at `{series.commit}`", f"gain over `{release}`"]
    for step in LINK_STEPS:
        for row, runs in series.report(step)["rows"].items():
            unit = next(iter(runs["new"][0]))
            pairs = [(new[unit], old[unit]) for new, old in zip(runs["new"], runs["old"]) if unit in new and unit in old]
            yield [*LINK_LOADS[row], "; ".join(link_metrics(runs["new"])), gain(unit, pairs)]


def tail(series: Series) -> Rows:
    report = series.report("links-tail")
    yield ["load", "commit", *TAIL_METRICS]
    for row, runs in report["rows"].items():
        for side, commit in (("new", series.commit), ("old", report["old"])):
            if runs[side]:
                figures = ([run[metric] for run in runs[side] if metric in run] for metric in TAIL_METRICS)
                label = f"`{commit}`" if runs["old"] else "-"
                yield [TAIL_LOADS[row], label, *(number(statistics.median(values)) if values else "-" for values in figures)]


def peers(series: Series) -> Rows:
    yield ["value, bytes", "writers", "RTT, ms", "metric", f"Electrode `{series.commit}`", "etcd", "openraft", "gain over etcd", "gain over openraft"]
    for step, metrics in PEER_METRICS.items():
        runs = series.runs(step)
        if not all(run["requests"] for run in runs.runs):
            raise ReportError(f"{step}.json has a run without responses")
        first = runs.runs[0]
        link = f"{first['links']['rtt_ms']:g}"
        if "tcp_congestion" in first:
            link += f", {first['links']['loss_percent']:g} % loss, versus {first['tcp_congestion'].upper()}"
        load = [f"{first['payload_bytes']:,}", f"{first['clients']:,}", link]
        systems = {system: runs for (system,), runs in runs.group_by("system")}
        for line, (unit, field, divisor) in enumerate(metrics):
            ours, *others = (systems[name].samples(field) if name in systems else {} for name in ("ebpf", "etcd", "openraft"))
            medians = (number(statistics.median(samples.values()) / divisor) if samples else "-" for samples in (ours, *others))
            gains = (gain(unit, [(ours[repeat], theirs[repeat]) for repeat in theirs]) for theirs in others)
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
