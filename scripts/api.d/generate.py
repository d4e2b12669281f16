"""Generates a crate that uses every public item of a release. It compiles only while the API stays compatible."""

import argparse
import json
import tomllib
from collections.abc import Callable
from pathlib import Path

from rustdoc import Json, Release, Syntax, Unnameable, commas, is_hidden, tagged

# Traits that stable Rust cannot name, and `HasTag`, which is internal to the derive macros of zerocopy.
UNSTABLE_TRAITS = {"Freeze", "HasTag", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}

MANIFEST = """[package]
name = "user"
edition = "2024"

[workspace]

[profile.dev]
debug = false
incremental = false
lto = "off"
codegen-units = 4

[dependencies]
electrode = {{ path = "{tree}/electrode", features = ["fabric", "tokio"] }}
electrode-raft = {{ path = "{tree}/raft", features = ["tokio"] }}
electrode-replica = {{ path = "{tree}/replica", features = ["simulation"] }}
electrode-store.path = "{tree}/store"
"""


def parameter_names(generics: Json, lifetimes: bool) -> str:
    named = (param for param in generics["params"] if not param["kind"].get("type", {}).get("is_synthetic"))
    return commas(param["name"] for param in named if lifetimes or "lifetime" not in param["kind"])


class Checks:
    """The checks of one item, each a line of Rust. An item that `may_grow` may gain fields and variants."""

    def __init__(self, release: Release, crate: Json, path: str, may_grow: bool) -> None:
        self.release, self.crate, self.path, self.may_grow = release, crate, path, may_grow
        self.syntax = Syntax(release, crate)
        self.lines: list[str] = []

    def items(self, ids: list[int]) -> list[Json]:
        return [self.crate["index"][str(id)] for id in ids]

    def add(self, check: Callable[[], str], name: str = "") -> None:
        try:
            self.lines.append(f"const _: () = {{ {check()} }};")
        except Unnameable:
            self.lines.append(f"// Unchecked, because it mentions a private item: {self.path} {name}")

    def is_exhaustive(self, item: Json) -> bool:
        return not self.may_grow and "non_exhaustive" not in json.dumps(item["attrs"])

    def item(self, item: Json) -> None:
        kind, inner = tagged(item["inner"])
        if kind == "function":
            self.add(lambda: self.function(self.syntax, self.path, inner))
        elif kind in ("constant", "static"):
            self.add(lambda: f"fn check() {{ let _: *const {self.syntax.type(inner['type'])} = &{self.path}; }}")
        elif kind == "type_alias":
            self.add(lambda: self.with_value(inner, f"let _: &{self.syntax.type(inner['type'])} = it;"))
        elif kind == "struct":
            self.add(lambda: self.with_value(inner, f"match it {{ {self.match_arm(self.path, item)} }}"))
        elif kind == "enum":
            self.add(lambda: self.enum(item))
        elif kind == "trait":
            self.trait(inner)
        for impl in self.items(inner.get("impls", inner.get("implementations", []))):
            impl = impl["inner"]["impl"]
            if impl["is_synthetic"]:
                # Rustdoc omits the type's own bounds from the implementations of auto traits.
                own = [each for each in impl["generics"]["where_predicates"] if '"maybe"' not in json.dumps(each)]
                predicates = own + inner["generics"]["where_predicates"]
                impl = impl | {"generics": inner["generics"] | {"where_predicates": predicates}}
            self.impl(impl)

    def with_value(self, definition: Json, body: str) -> str:
        params, where = self.syntax.generics(definition["generics"])
        return f"fn check<{params}>(it: &{self.path}<{parameter_names(definition['generics'], True)}>) {where} {{ {body} }}"

    def match_arm(self, path: str, item: Json) -> str:
        """Matches a struct or variant, and checks the type of each public field."""
        kind, shape = tagged(tagged(item["inner"])[1]["kind"])
        if shape is None:
            return f"{path}{'' if self.is_exhaustive(item) else ' { .. }'} => {{}}"
        ids = shape if kind == "tuple" else shape["fields"] + [None] * shape["has_stripped_fields"]
        fields = {field["name"]: field["inner"]["struct_field"] for field in self.items([id for id in ids if id is not None])}
        rest = "" if self.is_exhaustive(item) and None not in ids else ".."
        # Raw pointers rule out deref coercion, which would accept another type.
        syntax = Syntax(self.release, self.crate, self.path)
        body = " ".join(f"let _: *const {syntax.type(type)} = _{name};" for name, type in fields.items())
        return f"{path} {{ {commas(f'{name}: _{name}' for name in fields)}{rest} }} => {{ {body} }}"

    def enum(self, item: Json) -> str:
        enum = item["inner"]["enum"]
        arms = [self.match_arm(f"{self.path}::{variant['name']}", variant) for variant in self.items(enum["variants"])]
        if enum["has_stripped_variants"] or not self.is_exhaustive(item):
            arms.append("_ => {}")
        return self.with_value(enum, f"match it {{ {' '.join(arms)} }}")

    def function(self, syntax: Syntax, path: str, function: Json, *outer: Json) -> str:
        """A wrapper with the released signature that calls today's function."""
        header, inputs = function["header"], function["sig"]["inputs"]
        params, where = syntax.generics(*outer, function["generics"])
        # The result of a method borrows from its receiver. A free function has to say so.
        receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
        borrowing = syntax.eliding(receiver["lifetime"] or "'receiver") if receiver else syntax
        arguments = commas(f"a{i}: {(syntax if i else borrowing).type(type)}" for i, (_, type) in enumerate(inputs))
        call = f"{path}::<{parameter_names(function['generics'], False)}>({commas(f'a{i}' for i in range(len(inputs)))})"
        qualifiers = "".join(f"{word} " for word in ("const", "async", "unsafe") if header[f"is_{word}"])
        output = borrowing.type(function["sig"]["output"])
        return f"{qualifiers}fn check<'receiver, 'this, {params}>({arguments}) -> {output} {where} {{ {call}{'.await' * header['is_async']} }}"

    def impl(self, impl: Json) -> None:
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        if impl["trait"]:
            if impl["trait"]["path"].split("::")[-1] not in UNSTABLE_TRAITS:
                self.add(lambda: self.implements(impl), impl["trait"]["path"])
            return
        try:
            syntax = Syntax(self.release, self.crate, self.syntax.eliding("'this").type(impl["for"]))
        except Unnameable:
            self.lines.append(f"// Unchecked, because it mentions a private item: an impl of {self.path}")
            return
        for member in self.items(impl["items"]):
            if is_hidden(member):
                continue
            path, (kind, inner) = f"<{syntax.self_type}>::{member['name']}", tagged(member["inner"])
            if kind == "function":
                self.add(lambda: self.function(syntax, path, inner, impl["generics"]), member["name"])
            else:
                params, where = syntax.generics(impl["generics"])
                self.add(lambda: f"fn check<'this, {params}>() {where} {{ let _: {syntax.type(inner['type'])} = {path}; }}")

    def implements(self, impl: Json) -> str:
        syntax = Syntax(self.release, self.crate, self.syntax.eliding("'this").type(impl["for"]), "'this")
        params, where = syntax.generics(impl["generics"])
        types = ((member["name"], member["inner"].get("assoc_type")) for member in self.items(impl["items"]))
        trait = syntax.path(impl["trait"], [f"{name} = {syntax.type(type['type'])}" for name, type in types if type])
        return f"fn check<'this, {params}>(it: Box<{syntax.self_type}>) -> Box<impl {trait} + ?Sized> {where} {{ it }}"

    def trait(self, trait: Json) -> None:
        if trait["is_dyn_compatible"]:
            self.add(lambda: f"fn check(_: &dyn {self.path}) {{}}")
        for overrides in (False, True):
            self.add(lambda: self.user_impl(trait, overrides))

    def user_impl(self, trait: Json, overrides: bool) -> str:
        """Implements a trait for a type that has only its supertraits: the required members, or all of them."""
        syntax, members, params = self.syntax, [], {"User": ""}
        for member in self.items(trait["items"]):
            name, (kind, inner) = member["name"], tagged(member["inner"])
            if kind == "assoc_type":
                params[name] = syntax.bounds(inner["bounds"])
                members.append(f"type {name} = {name};")
            elif kind == "assoc_const" and (overrides or inner["value"] is None):
                members.append(f"const {name}: {syntax.type(inner['type'])} = panic!();")
            elif kind == "function" and (overrides or not inner["has_body"]):
                generics, where = syntax.generics(inner["generics"])
                inputs = commas(f"{name if name == 'self' else '_'}: {syntax.type(type)}" for name, type in inner["sig"]["inputs"])
                members.append(f"fn {name}<{generics}>({inputs}) -> {syntax.type(inner['sig']['output'])} {where} {{ loop {{}} }}")
        names, bounded = commas(params), commas(f"{name}: {bounds}" for name, bounds in params.items())
        return (
            f"struct Own<{names}>({names}); "
            f"impl<{bounded}> {self.path} for Own<{names}> where Self: {syntax.bounds(trait['bounds'])} {{ {' '.join(members)} }}"
        )


def is_documented_unstable(path: str) -> bool:
    """The crate documentation of electrode-replica says that its modules may change with any release."""
    # paxos-demo re-exports these modules whole. Of their types, only the planted bugs and the messages between replicas may grow.
    reexported = ("paxos_demo::plant::Plant", "paxos_demo::peer::PeerMessage")
    return path in reexported or path.startswith("electrode_replica::") and path.count("::") > 1


def dependency(crate: str, released: Json) -> str:
    """A manifest line for a crate whose types the API exposes, at the version that the release used."""
    name = crate if crate in released else crate.replace("_", "-")
    entry = released.get(name, "*")
    return f'{name} = {{ version = "{entry if isinstance(entry, str) else entry["version"]}", default-features = false }}\n'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--allow-additions", action="store_true", help="accept new fields and variants in every type")
    parser.add_argument("doc", type=Path, help="directory with the release's rustdoc JSON and Cargo.toml")
    parser.add_argument("tree", type=Path, help="the workspace to check")
    parser.add_argument("out", type=Path, help="directory of the generated crate")
    args = parser.parse_args()

    release, lines = Release(args.doc), []
    if not release.crates:
        parser.error(f"{args.doc} holds no rustdoc JSON")
    for key, paths in release.public_paths.items():
        # A re-export could become another item, so each path gets the checks.
        for path in paths:
            lines.append(f"use {path} as _;")
            if key in release.definitions:
                crate, item = release.definitions[key]
                checks = Checks(release, crate, path, args.allow_additions or is_documented_unstable(path))
                checks.item(item)
                lines += checks.lines
    lines = list(dict.fromkeys(lines))

    (args.out / "src").mkdir(parents=True, exist_ok=True)
    (args.out / "src/lib.rs").write_text("\n".join(["#![allow(warnings)]", *lines, ""]))
    released = tomllib.loads((args.doc / "Cargo.toml").read_text())["workspace"]["dependencies"]
    foreign = (dependency(crate, released) for crate in sorted(release.foreign_crates))
    (args.out / "Cargo.toml").write_text(MANIFEST.format(tree=args.tree) + "".join(foreign))
    unchecked = sum(line.startswith("//") for line in lines)
    print(f"{len(lines) - unchecked} checks; {unchecked} left out because they mention a private item")


if __name__ == "__main__":
    main()
