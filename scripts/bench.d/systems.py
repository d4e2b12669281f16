"""Defines the tables that compare Electrode with other systems."""

from reports import CPU, P50, P99, P999, THROUGHPUT, ReportError, Rows, Runs, Series, median, number, ratio

RAFT_STEPS = {
    "adapters-raft": ("kernel", "in memory"),
    "adapters-raft-synced": ("kernel", "synced, one shared disk"),
    "adapters-raft-1ms": ("kernel", "synced in 1 ms"),
    "adapters-raft-disk": ("after the sync", "synced, one shared disk"),
}
# The unit, the field of a run, and the divisor that converts the field to the unit.
BANDWIDTH, RATE = ("MB/s", "mb_per_second", 1), ("writes/s", THROUGHPUT, 1)
P50_MS, P99_MS = ("p50 ms", P50, 1000), ("p99 ms", P99, 1000)
PEAK_STEPS = ["peak-64b", "peak-own-64b", "peak-own-1k", "peak-recycled", "peak-recycled-own"]
EMBEDDED_PEAK_STEP = "peak-embedded"
PEER_METRICS = {
    "peers-single-rtt0": [RATE, P50_MS, P99_MS],
    "peers-64b-x64": [RATE, P99_MS],
    "peers-64b-rtt30": [RATE, P99_MS],
    **{f"peers-32k-rtt{rtt}": [BANDWIDTH, P99_MS] for rtt in (0, 30)},
    **{f"peers-loss-{tcp}": [BANDWIDTH, P99_MS] for tcp in ("cubic", "bbr")},
}


def raft_rs(series: Series) -> Rows:
    yield ["acks", "logs", "members", "clients", "`electrode-raft`, writes/s", "versus TCP", "versus batched UDP"]
    for step, (acks, logs) in RAFT_STEPS.items():
        for setting, runs in series.runs(step).group_by("replicas", "clients"):
            udp, tcp, offloaded = (runs.where(system=f"raft-{name}") for name in ("udp", "tcp", "ebpf"))
            yield [acks, logs, *setting, median(offloaded), ratio(offloaded, tcp), ratio(offloaded, udp)]


def omnipaxos(series: Series) -> Rows:
    yield ["clients", "OmniPaxos, writes/s", "offloaded / OmniPaxos", "Electrode / OmniPaxos"]
    for setting, runs in series.runs("adapters-omnipaxos").group_by("clients"):
        baseline = runs.where(system="omnipaxos")
        yield [*setting, median(baseline), *(ratio(runs.where(system=name), baseline) for name in ("omnipaxos-ebpf", "ebpf"))]


def synced_peers(series: Series) -> Rows:
    yield ["clients", "Electrode's p50, us", "throughput versus raft-rs", "CPU time versus raft-rs", "throughput versus openraft"]
    for setting, runs in series.runs("synced-peers").group_by("clients"):
        ours, raft, openraft = (runs.where(system=name) for name in ("ebpf", "raft-tcp", "openraft"))
        yield [*setting, median(ours, P50), ratio(ours, raft), ratio(ours, raft, CPU), ratio(ours, openraft)]


def peaks(series: Series) -> Rows:
    yield ["disks", "log", "clients", "value, bytes", "Electrode, writes/s", "versus raft-rs", "versus openraft"]
    for step in PEAK_STEPS:
        conditions = ["own, 1 ms" if "own" in step else "shared", "recycled" if "recycled" in step else "new"]
        for (clients, size), runs in series.runs(step).group_by("clients", "payload_bytes"):
            ours, raft, openraft = (runs.where(system=name) for name in ("ebpf", "raft-tcp", "openraft"))
            yield [*conditions, f"{clients:,}", f"{size:,}", median(ours), ratio(ours, raft), ratio(ours, openraft)]
    rate = "writes_per_second"
    for (writers,), runs in series.runs(EMBEDDED_PEAK_STEP).group_by("writers"):
        ours, openraft = (runs.where(system=name) for name in ("ebpf", "openraft"))
        yield ["shared", "new", f"{writers:,}, embedded", "-", median(ours, rate), "-", ratio(ours, openraft, rate)]


def stalls(series: Series) -> Rows:
    yield ["system", "writes/s", "p50, ms", "p99, ms", "p99.9, ms"]
    for system, label in [("ebpf", "Electrode"), ("raft-tcp", "raft-rs"), ("openraft", "openraft")]:
        runs = series.runs("stalls").where(system=system)
        yield [label, median(runs), *(number(runs.median(metric) / 1000) for metric in (P50, P99, P999))]


def gain(ours: Runs, theirs: Runs, unit: str, field: str) -> str:
    """The factor by which our rate is higher or our latency lower. A loss is in italics."""
    dividend, divisor = (ours, theirs) if unit.endswith("/s") else (theirs, ours)
    text = ratio(dividend, divisor, field)
    return f"*{text}*" if round(dividend.ratio_quartiles(divisor, field)[1], 2) < 1 else text


def peers(series: Series) -> Rows:
    yield ["value, bytes", "clients", "RTT, ms", "metric", "Electrode", "gain over etcd", "gain over openraft"]
    for step, metrics in PEER_METRICS.items():
        runs = series.runs(step)
        if not all(run["requests"] for run in runs.runs):
            raise ReportError(f"{step}.json has a run without responses")
        first = runs.runs[0]
        link = f"{first['links']['rtt_ms']:g}"
        if "tcp_congestion" in first:
            link += f", {first['links']['loss_percent']:g} % loss, versus {first['tcp_congestion'].upper()}"
        load = [f"{first['payload_bytes']:,}", f"{first['clients']:,}", link]
        systems = {system: selected for (system,), selected in runs.group_by("system")}
        ours = systems["ebpf"]
        for line, (unit, field, divisor) in enumerate(metrics):
            gains = (gain(ours, systems[name], unit, field) if name in systems else "-" for name in ("etcd", "openraft"))
            yield [*(["", "", ""] if line else load), unit, number(ours.median(field) / divisor), *gains]


def redis(series: Series) -> Rows:
    yield ["connections", "pipeline depth", "command", "Electrode, requests/s", "Electrode / Redis"]
    for setting, runs in series.runs("redis").group_by("clients", "depth", "command"):
        ours = runs.where(system="mtu-1500")
        yield [*setting, median(ours), ratio(ours, runs.where(system="redis"))]


def interfaces(series: Series) -> Rows:
    yield ["interface", "operation", "bytes", "in flight", "per second", "peer", "versus the peer", "at a follower"]
    for (interface, operation, size, clients, peer), runs in series.runs("interfaces").group_by(
        "interface", "operation", "payload_bytes", "clients", "peer"
    ):
        systems = {system: selected for (system,), selected in runs.group_by("system")}
        ratios = (ratio(systems[name], systems["peer"]) if name in systems else "-" for name in ("electrode", "follower"))
        yield [interface, operation, f"{size:,}", clients, median(systems["electrode"]), peer, *ratios]


def limiters(series: Series) -> Rows:
    yield ["durability", "script", "Electrode, scripts/s", "Electrode / Redis", "longest wait, ms"]
    for (durability, script), runs in series.runs("scripts-limiters").group_by("durability", "script"):
        ours = runs.where(system="new")
        wait = number(max(ours.samples("longest_wait_ms").values()))
        yield [f"`{durability}`", script, median(ours), ratio(ours, runs.where(system="redis")), wait]


def transactions(series: Series) -> Rows:
    yield ["workload", "transactions/s", "aborts per transaction", "versus no read cache", "versus UDP"]
    for workload, label in [("smallbank", "SmallBank"), ("tatp", "TATP")]:
        runs = series.runs("transactions").where(workload=workload)
        cached, *others = (runs.where(system=name) for name in ("kernel", "process", "udp"))
        yield [label, median(cached), f"{cached.median('aborts_per_transaction'):.3f}", *(ratio(cached, other) for other in others)]
