"""Reads rustdoc JSON: finds the public items of some crates, and writes their types as Rust source."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Json = Any

# Rustdoc names a foreign type by where it is defined. These are the crates and modules that export it.
FACADES = {"core": "std", "alloc": "std", "serde_core": "serde", "clap_builder": "clap"}
PUBLIC_MODULES = {
    "std": {"atomic", "mpsc", "fd"},
    "bincode": {"error"},
    "imbl": {"shared_ptr"},
    "raft_proto": {"eraftpb"},
    "serde": {"de", "ser"},
    "tokio": {"io", "net", "sync", "mpsc", "oneshot", "watch"},
    "zerocopy": {"little_endian", "big_endian"},
}


class Unnameable(Exception):
    """A type or trait has no public path, so no user's program can name it."""


def tagged(value: Json) -> tuple[str, Json]:
    """The name and the content of a serialised enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def is_hidden(item: Json) -> bool:
    return "doc(hidden)" in json.dumps(item["attrs"])


def commas(parts: Iterable[str]) -> str:
    return "".join(f"{part}, " for part in parts)


class Release:
    """The crates of one release. A definition is identified by its kind and path, because IDs differ between crates."""

    def __init__(self, directory: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in sorted(directory.glob("*.json"))}
        self.foreign_crates: set[str] = set()
        self.definitions = {
            self.key(crate, id): (crate, crate["index"][id])
            for crate in self.crates.values()
            for id, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and id in crate["index"]
        }
        self.public_paths: dict[tuple[str, ...], list[str]] = {}
        # A hidden item is not checked, but the signature of a documented one can name it.
        self.hidden_paths: dict[tuple[str, ...], list[str]] = {}
        for name, crate in self.crates.items():
            for path, key, hidden in self.walk(name, self.key(crate, crate["root"]), False):
                (self.hidden_paths if hidden else self.public_paths).setdefault(key, []).append(path)

    @staticmethod
    def key(crate: Json, id: int | str) -> tuple[str, ...]:
        summary = crate["paths"].get(str(id))
        if summary is None:
            raise Unnameable
        return (summary["kind"], *summary["path"])

    def walk(self, path: str, key: tuple[str, ...], hidden: bool) -> Iterator[tuple[str, tuple[str, ...], bool]]:
        yield path, key, hidden
        if key[0] != "module":
            return
        crate, module = self.definitions[key]
        for id in module["inner"]["module"]["items"]:
            item = crate["index"][str(id)]
            target = item["inner"].get("use", item)
            is_internal = hidden or is_hidden(item)
            if is_internal and str(target["id"]) not in crate["paths"]:
                continue
            inner_path = path if target.get("is_glob") else f"{path}::{target['name']}"
            yield from self.walk(inner_path, self.key(crate, target["id"]), is_internal)

    def name(self, crate: Json, id: int) -> str:
        key = self.key(crate, id)
        _, origin, *modules, name = key
        # The types of the generated skeleton are exported by no checked crate.
        if origin in self.crates or origin == "electrode_bpf":
            paths = self.public_paths.get(key) or self.hidden_paths.get(key)
            if not paths:
                raise Unnameable
            return paths[0]
        origin = FACADES.get(origin, origin)
        prefix = [origin]
        if origin == "std":
            prefix.append(modules.pop(0))
        else:
            self.foreign_crates.add(origin)
        return "::".join([*prefix, *(module for module in modules if module in PUBLIC_MODULES.get(origin, ())), name])


class Syntax:
    """Writes the types of one crate. `self_type` replaces `Self`, and `elided` names the elided lifetimes."""

    def __init__(self, release: Release, crate: Json, self_type: str = "Self", elided: str = "'_") -> None:
        self.release, self.crate, self.self_type, self.elided = release, crate, self_type, elided

    def eliding(self, lifetime: str) -> "Syntax":
        return Syntax(self.release, self.crate, self.self_type, lifetime)

    def lifetime(self, name: str | None) -> str:
        return self.elided if name in (None, "'_") else name

    def type(self, value: Json) -> str:
        match tagged(value or {"tuple": []}):
            case "resolved_path", path:
                return self.path(path)
            case "generic" | "primitive", name:
                return {"Self": self.self_type, "never": "!"}.get(name, name)
            case "tuple", types:
                return f"({commas(map(self.type, types))})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", array:
                return f"[{self.type(array['type'])}; {array['len']}]"
            case "borrowed_ref", to:
                return f"&{self.lifetime(to['lifetime'])} {'mut ' * to['is_mutable']}{self.type(to['type'])}"
            case "raw_pointer", to:
                return f"*{'mut' if to['is_mutable'] else 'const'} {self.type(to['type'])}"
            case "impl_trait", bounds:
                return f"(impl {self.bounds(bounds)})"
            case "dyn_trait", dyn:
                lifetime = [{"outlives": dyn["lifetime"]}] if dyn["lifetime"] else []
                return f"(dyn {self.bounds([{'trait_bound': trait} for trait in dyn['traits']] + lifetime)})"
            case "function_pointer", {"sig": sig, "generic_params": params}:
                return f"{self.binder(params)}fn{self.call([type for _, type in sig['inputs']], sig['output'])}"
            case "qualified_path", path:
                return f"<{self.type(path['self_type'])} as {self.path(path['trait'])}>::{path['name']}"
        raise ValueError(f"unsupported type in rustdoc JSON: {value}")

    def call(self, inputs: list[Json], output: Json) -> str:
        scope = self.eliding("'_")
        return f"({commas(map(scope.type, inputs))}) -> {scope.type(output)}"

    def path(self, path: Json, bindings: Iterable[str] = ()) -> str:
        name = self.release.name(self.crate, path["id"])
        kind, args = tagged(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return name + self.call(args["inputs"], args["output"])
        write = {"lifetime": self.lifetime, "type": self.type, "const": lambda constant: constant["expr"]}
        parts = [write[kind](arg) for kind, arg in map(tagged, args["args"])]
        parts += [f"{each['name']} = {self.type(each['binding']['equality']['type'])}" for each in args["constraints"]]
        parts += bindings
        return f"{name}<{', '.join(parts)}>" if parts else name

    def binder(self, params: list[Json]) -> str:
        return f"for<{commas(param['name'] for param in params)}> " if params else ""

    def bound(self, value: Json) -> str:
        match tagged(value):
            case "trait_bound", bound:
                return self.binder(bound["generic_params"]) + "?" * (bound.get("modifier") == "maybe") + self.path(bound["trait"])
            case "outlives", lifetime:
                return self.lifetime(lifetime)
            case "use", captured:
                return f"use<{commas(self.lifetime(tagged(each)[1]) for each in captured)}>"
        raise ValueError(f"unsupported bound in rustdoc JSON: {value}")

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self.bound, bounds))

    def generics(self, *scopes: Json) -> tuple[str, str]:
        """The parameter list, without its brackets, and the where clause of nested scopes."""
        lifetimes, others, predicates = [], [], []
        for scope in scopes:
            for param in scope["params"]:
                match tagged(param["kind"]):
                    case "lifetime", {"outlives": outlives}:
                        lifetimes.append(param["name"] + ": " * bool(outlives) + " + ".join(outlives))
                    case "type", {"is_synthetic": False, "bounds": bounds}:
                        others.append(f"{param['name']}: {self.bounds(bounds)}")
                    case "const", {"type": type}:
                        others.append(f"const {param['name']}: {self.type(type)}")
            # Derive macros add predicates about concrete types, which constrain nobody.
            for predicate in scope["where_predicates"] if any(each["params"] for each in scopes) else []:
                bound = predicate["bound_predicate"]
                predicates.append(f"{self.binder(bound['generic_params'])}{self.type(bound['type'])}: {self.bounds(bound['bounds'])}")
        return commas(lifetimes + others), "where " * bool(predicates) + commas(predicates)
