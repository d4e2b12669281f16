#!/usr/bin/env -S python3 -B
"""Measures throughput by value size: both backends, raft-rs and openraft, with three replicas and 32 clients that only write.

Run `scripts/bench --sizes` as root. It builds the programs, and installs gnuplot for the chart.
"""

import argparse
import json
import math
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from reports import MIN_PAIRS, THROUGHPUT, Json, ReportError, Rows, Runs, Series, median, ratio
from systems import gain

# Among them are the sizes at which a Prepare holds one command fewer, and at which a command needs one more packet.
SIZES = [64, 256, 512, 700, 1024, 1300, 1500, 2048, 2600, 4096, 10_000, 32_768]
SYSTEMS = {"ebpf": "eBPF", "udp": "UDP", "raft-tcp": "raft-rs", "openraft": "openraft"}
# The title and the options of each mode.
MODES = {
    "memory": ("memory", []),
    "disk": ("disk, one shared volume", ["--durability", "disk"]),
    "1ms": ("disk, syncs of 1 ms", ["--durability", "disk", "--sync-us", "1000"]),
}
TABLE_SIZES = [64, 512, 1024, 1300, 2048, 4096, 10_000, 32_768]
# The prefix of the systems that an earlier commit's programs run.
OLD = "old-"


def measure(program: Path, systems: list[str], mode: str, size: int, seconds: float) -> Json:
    """Runs the systems once, in this order, and returns the report."""
    with tempfile.NamedTemporaryFile("r") as report:
        load = ["--replicas", 3, "--clients", 32, "--reads", 0, "--payload-bytes", size, "--seconds", seconds, "--repeat", 1]
        command = [program, "--systems", ",".join(systems), *load, *MODES[mode][1], "--json", report.name]
        result = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
        if result.returncode:
            sys.exit(f"error: {program} failed in mode {mode} with {size} bytes:\n{result.stderr}")
        parsed: Json = json.load(report)
        return parsed


def sweep(arguments: argparse.Namespace) -> Json:
    trees = [("", Path("peers"), arguments.systems)]
    if arguments.old:
        trees.append((OLD, arguments.old / "peers", arguments.old_systems or arguments.systems))
    host: Json = {}
    runs = []
    for repeat in range(arguments.repeat):
        for mode in arguments.modes:
            print(f"repetition {repeat + 1} of {arguments.repeat}: {mode}", file=sys.stderr)
            for size in sorted(arguments.sizes, reverse=repeat % 2 == 1):
                for prefix, program, systems in trees[:: -1 if repeat % 2 else 1]:
                    first = repeat % len(systems)
                    report = measure(program, systems[first:] + systems[:first], mode, size, arguments.seconds)
                    host = host if prefix else report["host"]
                    for run in report["runs"]:
                        setting = {"mode": mode, "payload_bytes": size, "system": prefix + run["system"], "repeat": repeat}
                        runs.append(setting | {field: run[field] for field in (THROUGHPUT, "errors")})
    return {"host": host, "runs": runs}


def print_summary(runs: Runs) -> None:
    """Prints each median rate, and the ratio to it of eBPF, or of the same backend of this tree."""
    for (mode, size), cell in runs.group_by("mode", "payload_bytes"):
        systems = {system: selected for (system,), selected in cell.group_by("system")}
        for system, selected in sorted(systems.items()):
            ours = system.removeprefix(OLD) if system in (f"{OLD}ebpf", f"{OLD}udp") else "ebpf"
            has_ratio = ours != system and ours in systems and len(selected.runs) >= MIN_PAIRS
            comparison = f"{ours} / {system}: {ratio(systems[ours], selected)}" if has_ratio else ""
            print(f"{mode:7} {size:6} B  {system:13} {median(selected):>8} writes/s  {comparison}")


def draw(runs: Runs, path: Path) -> None:
    panels = runs.group_by("mode")
    script = [f'set terminal svg size 880,{300 * len(panels)} font "sans-serif,13" background "white"']
    script += [f"set multiplot layout {len(panels)},1", "set logscale xy; set grid; set key bottom left; unset mxtics"]
    script += ['set xlabel "value size, bytes"; set ylabel "thousand writes/s"', "set xrange [55:38000]"]
    script += ["set xtics (64,128,256,512,1024,2048,4096,8192,16384,32768); set ytics (1,2,5,10,20,50,100,200,500,1000)"]
    for (mode,), panel in panels:
        curves = [(system, curve) for (system,), curve in panel.group_by("system")]
        rates = [point.median(THROUGHPUT) / 1000 for _, point in panel.group_by("system", "payload_bytes")]
        script += [f'set title "{MODES[mode][0]}"; set yrange [{min(rates) / 1.3}:{max(rates) * 1.3}]']
        script += ["plot " + ", ".join(f'"-" with linespoints linewidth 2 title "{SYSTEMS.get(name, name)}"' for name, _ in curves)]
        for _, curve in curves:
            script += [*(f"{size} {point.median(THROUGHPUT) / 1000}" for (size,), point in curve.group_by("payload_bytes")), "e"]
    path.write_text(subprocess.check_output(["gnuplot"], input="\n".join([*script, "unset multiplot\n"]), text=True))


def table(series: Series) -> Rows:
    """The published table: eBPF relative to the other systems."""
    others = list(SYSTEMS)[1:]
    yield ["mode", "value, bytes", "eBPF, writes/s", *(f"eBPF / {SYSTEMS[system]}" for system in others)]
    for (mode, size), cell in series.runs("sizes").group_by("mode", "payload_bytes"):
        if size in TABLE_SIZES:
            ours = cell.where(system="ebpf")
            gains = (gain(ours, cell.where(system=system), "writes/s", THROUGHPUT) for system in others)
            yield [MODES[mode][0], f"{size:,}", median(ours), *gains]


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench --sizes", description=__doc__)
    parser.add_argument("--bytes", dest="sizes", metavar="SIZE", nargs="+", type=int, default=SIZES, help="value sizes, up to 32768 (default: %(default)s)")
    parser.add_argument("--modes", nargs="+", choices=MODES, default=list(MODES), help="1ms is `disk` with emulated syncs of 1 ms")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--old", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--old-systems", nargs="+", choices=SYSTEMS, help="the systems of --against's commit (default: --systems)")
    # Shorter runs can understate openraft with large values by half, because they end while its memory still grows.
    parser.add_argument("--seconds", type=float, default=2, help="duration of a run (default: %(default)s)")
    parser.add_argument("--repeat", type=int, default=MIN_PAIRS, help=f"runs per setting; a ratio needs the default of {MIN_PAIRS}")
    parser.add_argument("--json", type=Path, help="write all runs to this file, and a chart beside it (needs gnuplot)")
    arguments = parser.parse_args()
    if not 0 < arguments.seconds < math.inf or arguments.repeat < 1:
        parser.error("--seconds and --repeat must be positive")
    if not all(0 < size <= max(SIZES) for size in arguments.sizes):
        parser.error(f"--bytes takes sizes from 1 to {max(SIZES)}")
    if arguments.old_systems and not arguments.old:
        parser.error("--old-systems needs scripts/bench --against COMMIT")
    if arguments.json and (arguments.json.is_dir() or not arguments.json.parent.is_dir()):
        parser.error(f"--json: {arguments.json} is not a file in an existing directory")
    if not shutil.which("peers"):
        parser.error("the program `peers` is not in PATH; run scripts/bench --sizes, which builds it")
    for option in ("sizes", "modes", "systems", "old_systems"):
        setattr(arguments, option, list(dict.fromkeys(getattr(arguments, option) or [])))
    report = sweep(arguments)
    runs = Runs("sizes", report["runs"])
    if arguments.json:
        lines = ",\n".join(map(json.dumps, runs.runs))
        arguments.json.write_text(f'{{"host": {json.dumps(report["host"])}, "runs": [\n{lines}\n]}}\n')
    print_summary(runs)
    if arguments.json:
        draw(runs, arguments.json.with_suffix(".svg"))


if __name__ == "__main__":
    try:
        main()
    except (OSError, ReportError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
