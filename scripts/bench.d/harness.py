"""Starts the groups and servers that the benchmarks measure, and summarises pairs of runs."""

import csv
import json
import math
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from reports import Json

# The Redis port of a server, or of a group's first replica, which leads. The other replicas use the next ports.
PORT = 17100
T = TypeVar("T")


class RunFailed(Exception):
    """The run produced no figures."""


def run_main(main: Callable[[], None]) -> None:
    """Runs a benchmark. After an error or a signal, it ends the processes that it has started."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        main()
    except (RunFailed, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


def output(*command: object) -> str:
    """Runs a command to its end. Its messages are shown only if it fails."""
    result = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RunFailed(f"{command[0]} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def report(*command: object) -> Any:
    """Runs one repetition of a command that takes `--json`, and returns its report."""
    with tempfile.TemporaryDirectory() as directory:
        output(*command, "--repeat", 1, "--json", path := Path(directory, "report.json"))
        return json.loads(path.read_text())


@contextmanager
def running(*command: object, grace: float | None = None, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Starts a process with these options of `Popen`. On exit, terminates it, and kills it after `grace` seconds."""
    with subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(grace)
            except subprocess.TimeoutExpired:
                process.kill()


def wait_until_ready(process: subprocess.Popen[str], directory: Path, limit: float = math.inf) -> Any:
    """Waits for the file `ready` in the directory, and returns its content. An error quotes the file `log`."""
    ready, deadline = directory / "ready", time.monotonic() + limit
    while not (ready.exists() and ready.stat().st_size):
        if process.poll() is not None or time.monotonic() > deadline:
            raise RunFailed("the server did not start: " + log_tail(directory))
        time.sleep(0.02)
    return json.loads(ready.read_text())


def log_tail(directory: Path) -> str:
    return (directory / "log").read_text(errors="replace").strip()[-600:]


@contextmanager
def cluster(*options: object, program: object = "paxos-demo", parent: str | None = None) -> Iterator[Json]:
    """Starts a group in a new directory below `parent`, and yields its ready file."""
    with tempfile.TemporaryDirectory(dir=parent) as work, open(Path(work, "log"), "w") as log:
        data = Path(work, "group")
        files = ["--data-dir", data, "--ready-file", Path(work, "ready")]
        with running(program, "cluster", *options, "--resp-port", PORT, *files, stdout=log, stderr=log) as process:
            yield {"config": data / "cluster.toml", **wait_until_ready(process, Path(work))}


@contextmanager
def redis_server(*options: object, port: int = PORT, parent: str | None = None) -> Iterator[None]:
    """Starts a redis-server in a new directory below `parent`. Unless the options say otherwise, it has no persistence."""
    with tempfile.TemporaryDirectory(dir=parent) as work, open(Path(work, "log"), "w") as log:
        # The server writes its PID file once it has bound the port.
        files = ["--dir", work, "--pidfile", Path(work, "ready"), "--save", ""]
        with running("redis-server", "--port", port, "--bind", "127.0.0.1", *files, *options, stdout=log, stderr=log) as process:
            wait_until_ready(process, Path(work))
            yield


def redis_benchmark(*options: object, port: int = PORT) -> dict[str, float]:
    """Returns the requests per second of each command."""
    rows = csv.reader(output("redis-benchmark", "-p", port, *options, "--csv").splitlines())
    return {row[0]: float(row[1]) for row in rows if row and row[0] in ("SET", "GET")}


def turns(systems: list[T], pairs: int) -> Iterator[tuple[int, T]]:
    """Yields each repetition with each system. The order alternates, so that no system is always first on a rested machine."""
    for pair in range(pairs):
        print(f"pair {pair + 1} of {pairs}", file=sys.stderr)
        yield from ((pair, system) for system in systems[:: -1 if pair % 2 else 1])


def ratios(values: list[float], baseline: list[float]) -> str:
    """Formats the median and the quartiles of the pairs' ratios."""
    each = [value / base for value, base in zip(values, baseline, strict=True)]
    low, middle, high = statistics.quantiles(each, method="inclusive") if len(each) > 1 else each * 3
    return f"x{middle:.2f} ({low:.2f}-{high:.2f})"


def write_runs(path: Path, runs: list[Json]) -> None:
    path.write_text('{"runs": [\n' + ",\n".join(map(json.dumps, runs)) + "\n]}\n")
