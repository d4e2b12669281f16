"""Defines the tables for what limits a deployment: a synced log, and a service that embeds its node."""

from reports import COMPARISON, Rows, Series, comparison, median, ratio, udp_and_ebpf

SYNC_STEPS = ["modes-sync", "modes-failed"]
EMBEDDED_STEPS = [f"embedded-{durability}" for durability in ("memory", "process", "disk")]


def durability(series: Series) -> Rows:
    yield ["replicas", "clients", "durability", *COMPARISON, "eBPF, relative to `memory`"]
    for step in ["modes-local", "disk-shared"]:
        for setting, modes in series.runs(step).group_by("replicas", "clients"):
            by_mode = {mode: runs for (mode,), runs in modes.group_by("durability")}
            for mode, runs in by_mode.items():
                is_relative = mode != "memory" and "memory" in by_mode
                relative = ratio(runs.where(backend="ebpf"), by_mode["memory"].where(backend="ebpf")) if is_relative else "-"
                yield [*setting, f"`{mode}`", *comparison(runs), relative]


def slow_syncs(series: Series) -> Rows:
    yield ["sync", "clients", "`disk`, writes/s", "syncs per write", "`process` / `disk`", "`disk`, eBPF / UDP", "`process`, eBPF / UDP"]
    for step in SYNC_STEPS:
        report = series.report(step)
        condition = f"{report['sync_us']:,} us" + (", one follower down" if report["failed_follower"] else "")
        for setting, runs in series.runs_with(step, "traffic").group_by("clients"):
            (disk_udp, disk), (process_udp, process) = (udp_and_ebpf(runs.where(durability=mode)) for mode in ("disk", "process"))
            syncs = f"{disk.median('traffic.syncs_per_write'):.3f}"
            yield [condition, *setting, median(disk), syncs, ratio(process, disk), ratio(disk, disk_udp), ratio(process, process_udp)]


def embedded(series: Series) -> Rows:
    yield ["durability", "writers", "eBPF, writes/s", "eBPF / openraft", "UDP / openraft"]
    rate = "writes_per_second"
    for step in EMBEDDED_STEPS:
        for setting, runs in series.runs(step).group_by("writers"):
            ebpf, udp, openraft = (runs.where(system=name) for name in ("ebpf", "udp", "openraft"))
            ratios = (ratio(ours, openraft, rate) for ours in (ebpf, udp))
            yield [f"`{step.partition('-')[2]}`", *setting, median(ebpf, rate), *ratios]
