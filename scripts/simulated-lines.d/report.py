"""Reads an lcov report on standard input, and checks it against the exemptions in the file that the argument names."""

import re
import sys
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

LAYERS = ("core", "storage", "node", "client")
SOURCE = re.compile(rf"SF:.*replica/src/((?:{'|'.join(LAYERS)})/.*)")


@dataclass
class Lines:
    """How many lines exist, and how many of them ran."""

    run: int = 0
    total: int = 0

    def __str__(self) -> str:
        return f"{self.run / max(self.total, 1):.0%} of {self.total} lines"


def read_lcov(report: Iterable[str]) -> dict[str, Lines]:
    """Returns the lines of each file in one of the layers, by its path in replica/src."""
    files: dict[str, Lines] = {}
    current = None
    for line in report:
        if line.startswith("SF:"):
            match = SOURCE.match(line)
            current = files.setdefault(match[1], Lines()) if match else None
        elif line.startswith("DA:") and current is not None:
            current.run += int(line.split(",")[1]) > 0
            current.total += 1
    return files


def main() -> int:
    exemptions = tomllib.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    files = read_lcov(sys.stdin)
    errors = []
    for layer in LAYERS:
        members = [lines for name, lines in files.items() if name.startswith(f"{layer}/")]
        print(f"{layer}/: {Lines(sum(lines.run for lines in members), sum(lines.total for lines in members))}")
        if not members:
            errors.append(f"the report has no file of {layer}/")
    for name, lines in sorted(files.items()):
        if 2 * lines.run < lines.total and not exemptions.get(name):
            errors.append(f"the simulator runs only {lines} in {name}")
    errors += [f"{name} is exempt, but the report has no such file" for name in exemptions if name not in files]
    for error in errors:
        print(f"error: {error}", file=sys.stderr)
    return int(bool(errors))


if __name__ == "__main__":
    sys.exit(main())
