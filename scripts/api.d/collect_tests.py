"""Turns tests/nodes in a release's sources into one test program that runs the examples and the documentation's programs.

It keeps the release's tests of those programs, and adds its doctests, which rustdoc could run only with the release's crates.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

# The modules of tests/nodes that run examples or code of the manual.
KEPT = ["example", "readme", "tutorial", "watching"]
# The crates that have doctests. Each includes its README in its documentation.
CRATES = ["electrode", "raft", "replica"]


def doctests(path: Path) -> Iterator[tuple[int, str]]:
    """Yields the line number and the program of each code block that rustdoc compiles. Those that it runs become tests."""
    text = path.read_text()
    if path.suffix == ".rs":
        text = "\n".join(match[1] if (match := re.match(r"\s*//[/!] ?(.*)", line)) else "" for line in text.splitlines())
    for block in re.finditer(r"^```(.*?)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        attributes = set(block[1].split(",")) - {"", "rust"}
        if attributes <= {"no_run"}:
            # Like rustdoc, include the hidden lines, and add a missing `main`.
            code = re.sub(r"^ *#( |$)", "", block[2], flags=re.MULTILINE)
            if "fn main(" not in code:
                result = " -> Result<(), impl std::fmt::Debug>" if code.endswith("(())\n") else ""
                code = f"fn main(){result} {{\n{code}}}\n"
            yield text.count("\n", 0, block.start()) + 1, code if attributes else code.replace("fn main(", "#[test]\nfn main(")


def replace(path: Path, old: str, new: str) -> None:
    path.write_text(path.read_text().replace(old, new))


def main(root: Path) -> None:
    nodes = root / "tests/nodes"
    # The tests find the examples by name, and manifest.toml gives those a prefix.
    replace(nodes / "example.rs", ".join(name)", '.join(format!("released-{name}"))')
    program = re.sub(r"^(#\[cfg.*\n)?mod \w+;\n", "", (nodes / "main.rs").read_text(), flags=re.MULTILINE)
    program += "".join(f"mod {name};\n" for name in KEPT)
    for path in sorted(root.glob("electrode/tests/api/*_example.rs")):
        program += f'#[path = "../../{path.relative_to(root)}"]\nmod {path.stem};\n'
    for crate in CRATES:
        for path in [root / crate / "README.md", *sorted((root / crate).glob("src/**/*.rs"))]:
            name = re.sub(r"\W", "_", str(path.relative_to(root))).lower()
            program += "".join(f"\nmod {name}_line_{line} {{\n{code}}}\n" for line, code in doctests(path))
    (nodes / "main.rs").write_text(program)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
