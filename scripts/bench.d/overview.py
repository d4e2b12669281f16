"""Defines the README's table and the manual's chart: Electrode's throughput relative to other systems."""

import math
from collections.abc import Iterator

from reports import THROUGHPUT, Rows, Runs, Series, median, number, ratio

# The systems that eBPF is compared with in the steps `defaults-*`.
BASELINES = {"udp": "Electrode over UDP", "raft-tcp": "raft-rs", "openraft": "openraft"}
READ_STEP = "defaults-reads"
DEFAULT_STEPS = ["defaults-64b", "defaults-1k", "defaults-8k", READ_STEP]
# The number of clients in the step `sizes`.
CLIENTS = 32

PANELS = {"memory": "durability memory", "disk": "durability disk, one shared volume"}
# Each curve's label, colour and dash pattern. The dashes tell the curves apart without colour.
CURVES = {
    "udp": ("versus Electrode over UDP", "#0072b2", "none"),
    "raft-tcp": ("versus raft-rs", "#009e73", "2 4"),
    "openraft": ("versus openraft", "#d55e00", "9 4"),
}
SIZE_TICKS = {64: "64 B", 256: "256 B", 1024: "1 KiB", 4096: "4 KiB", 32_768: "32 KiB"}
WIDTH, HEIGHT = 880, 400
PANEL_LEFT, PANEL_STRIDE, PANEL_WIDTH, PANEL_TOP, PANEL_BOTTOM = 50, 425, 365, 100, 325


def gains(runs: Runs, system: str) -> dict[int, float]:
    """Maps each value size to the median of eBPF / `system` over the pairs of runs."""
    return {
        size: cell.where(system="ebpf").ratio_quartiles(cell.where(system=system), THROUGHPUT)[1]
        for (size,), cell in runs.group_by("payload_bytes")
    }


def default_loads(series: Series) -> Iterator[tuple[str, Runs]]:
    """Yields the description and the runs of each load with the default settings."""
    for step in DEFAULT_STEPS:
        verb = "read" if step == READ_STEP else "write"
        for (clients, size), runs in series.runs(step).group_by("clients", "payload_bytes"):
            subject = f"1 client {verb}s" if clients == 1 else f"{clients} clients {verb}"
            yield f"{subject} {size:,} bytes", runs


def defaults(series: Series) -> Rows:
    yield ["load", "eBPF, requests/s", *(f"versus {label}" for label in BASELINES.values())]
    for load, runs in default_loads(series):
        ebpf = runs.where(system="ebpf")
        yield [load, median(ebpf), *(ratio(ebpf, runs.where(system=system)) for system in BASELINES)]


def gain(runs: Runs, baseline: Runs) -> str:
    return f"x{number(runs.ratio_quartiles(baseline, THROUGHPUT)[1])}"


def gains_over_baselines(runs: Runs) -> list[str]:
    measured = {system for (system,), _ in runs.group_by("system")}
    return [gain(runs.where(system="ebpf"), runs.where(system=system)) if system in measured else "-" for system in BASELINES]


def gain_over_best_peer(runs: Runs) -> float:
    return min(runs.where(system="ebpf").ratio_quartiles(runs.where(system=peer), THROUGHPUT)[1] for peer in BASELINES if peer != "udp")


def headline(series: Series) -> Rows:
    loads = dict(default_loads(series))
    write, read = (f"{CLIENTS} clients {verb} 64 bytes" for verb in ("write", "read"))
    for (clients, size), runs in series.runs("peak-recycled").group_by("clients", "payload_bytes"):
        loads[f"{clients} clients write {size:,} bytes for 5 s"] = runs
    worst = min(loads, key=lambda load: gain_over_best_peer(loads[load]))
    yield ["load", "eBPF, requests/s", *(f"versus {label}" for label in BASELINES.values())]
    for load, runs in [
        (f"{write}, synced", loads[write]),
        (read, loads[read]),
        (f"{write}, without disks or encryption", series.runs("sizes").where(mode="memory", payload_bytes=64)),
        (f"{worst}, synced" if "write" in worst else worst, loads[worst]),
    ]:
        yield [load, median(runs.where(system="ebpf")), *gains_over_baselines(runs)]


def text(x: float, y: float, content: str, anchor: str = "start", size: int = 14) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-size="{size}">{content}</text>'


def line(points: list[tuple[float, float]], colour: str, width: float = 1, dashes: str = "none") -> str:
    coordinates = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{coordinates}" fill="none" stroke="{colour}" stroke-width="{width}" stroke-dasharray="{dashes}"/>'


def panel(title: str, curves: dict[str, dict[int, float]], left: int, gain_max: float) -> Iterator[str]:
    sizes = [size for curve in curves.values() for size in curve]
    right = left + PANEL_WIDTH

    def x(size: int) -> float:
        return left + PANEL_WIDTH * math.log(size / min(sizes), max(sizes) / min(sizes))

    def y(gain: float) -> float:
        return PANEL_BOTTOM - (PANEL_BOTTOM - PANEL_TOP) * gain / gain_max

    yield text((left + right) / 2, PANEL_TOP - 12, title, "middle", 15)
    yield f'<rect x="{left}" y="{y(1):.1f}" width="{PANEL_WIDTH}" height="{y(0) - y(1):.1f}" fill="#f0f0f0"/>'
    yield text(left + 8, y(0) - 9, "below x1, Electrode is slower", size=13)
    for gain in range(math.floor(gain_max) + 1):
        yield line([(left, y(gain)), (right, y(gain))], "#555555" if gain <= 1 else "#dddddd")
        yield text(left - 8, y(gain) + 5, f"x{gain}", "end")
    for size, label in SIZE_TICKS.items():
        yield line([(x(size), y(0)), (x(size), y(0) + 5)], "#555555")
        yield text(x(size), y(0) + 21, label, "middle")
    for system, curve in curves.items():
        _, colour, dashes = CURVES[system]
        points = [(x(size), y(gain)) for size, gain in sorted(curve.items())]
        yield line(points, colour, 2, dashes)
        yield from (f'<circle cx="{cx:.1f}" cy="{cy:.1f}" r="2.5" fill="{colour}"/>' for cx, cy in points)


def chart(series: Series) -> str:
    """Draws the gains by value size. The SVG is written here, so that it is the same on every host and can be checked."""
    runs, cpus = series.runs("sizes"), series.report("sizes")["host"]["cpus"]
    panels = {title: {system: gains(runs.where(mode=mode), system) for system in CURVES} for mode, title in PANELS.items()}
    gain_max = 1.05 * max(gain for curves in panels.values() for curve in curves.values() for gain in curve.values())
    pairs = len(runs.group_by("repeat"))
    size = f'width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" fill="#1f2328">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" rx="8" fill="#ffffff"/>',
        text(20, 30, "Writes per second of Electrode with eBPF, relative to other systems, by value size", size=17),
        text(20, HEIGHT - 18, f"3 replicas and {CLIENTS} clients on one machine with {cpus} CPUs; medians of {pairs} pairs of runs", size=13),
    ]
    for left, (label, colour, dashes) in zip([20, 290, 470], CURVES.values(), strict=True):
        parts += [line([(left, 53), (left + 34, 53)], colour, 2, dashes), text(left + 42, 58, label)]
    for index, (title, curves) in enumerate(panels.items()):
        parts += panel(title, curves, PANEL_LEFT + index * PANEL_STRIDE, gain_max)
    return "\n".join([*parts, "</svg>\n"])
