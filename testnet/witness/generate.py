#!/usr/bin/env python3
"""Writes Rust code that compiles only as long as the public API of a release is intact.

usage: generate.py JSON_DIRECTORY >FILE

The directory has rustdoc's JSON for all packages, with private and hidden items. `.ci/witness` creates it.
"""

import json
import re
import sys
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

Json = Any
Key = tuple[str, str]

# Rustdoc names a foreign item by the module that defines it, which may be private.
PUBLIC_PATHS = [
    (r"^(core|alloc)::", "std::"),
    (r"^std::collections::\w+::(map::|set::)?", "std::collections::"),
    (r"^std::(ops|iter|slice|str|future|net|io|ffi|panic|num|task|os::fd)::(\w+::)+", r"std::\1::"),
    (
        r"^std::(boxed|clone|cmp|convert|default|iter|marker|ops|option|result|string|vec)::"
        r"(Box|Clone|(Partial)?(Eq|Ord)|From|Into|Default|Iterator|Copy|Send|Sync|Unpin|Option|Result|String|Vec)$",
        r"\2",
    ),
    (r"^serde_core::", "serde::"),
    (r"^serde_cbor_2::", "serde_cbor::"),
    (r"^clap_builder::(\w+::)+", "clap::"),
    (r"^futures_core::", "futures::"),
    (r"^futures_io::if_std::", "futures::io::"),
    (r"^std::sync::poison::\w+::", "std::sync::"),
    (r"^rand_core::(\w+::)*", "rand::"),
    (r"^(bytes|csv|plotters::drawing|rand_chacha|serde_bytes)::(\w+::)+", r"\1::"),
    (r"^(tokio::sync::mpsc)::bounded::", r"\1::"),
    (r"^(tokio_util::sync|tokio::io|tokio::net)::(\w+::)+", r"\1::"),
    (r"^rustix::signal::", "rustix::process::"),
]
# Unstable, implied by another trait, or dependent on private fields in a way that users do not rely on.
IGNORED_TRAITS = {
    "ComposeSchema",
    "Drop",
    "Freeze",
    "RefUnwindSafe",
    "StructuralPartialEq",
    "TrivialClone",
    "UnsafeUnpin",
    "UnwindSafe",
}


class InternalTypeError(Exception):
    """A signature contains a type that users cannot name."""


def variant(value: Json) -> tuple[str, Json]:
    """Splits a Rust enum in JSON into its variant and payload."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def is_hidden(item: Json) -> bool:
    return "doc(hidden)" in json.dumps(item["attrs"])


def is_public(item: Json) -> bool:
    return item["visibility"] == "public" and not is_hidden(item)


def is_open(item: Json) -> bool:
    return "non_exhaustive" in item["attrs"]


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


@dataclass
class Package:
    document: Json

    def item(self, number: int) -> Json:
        return self.document["index"][str(number)]

    def items(self, numbers: list[int]) -> list[Json]:
        return [self.item(number) for number in numbers]

    def key(self, number: int) -> Key:
        """Identifies an item across packages."""
        entry = self.document["paths"][str(number)]
        return "::".join(entry["path"]), entry["kind"]


class Api:
    """The public items of all packages, with every path that leads to them."""

    def __init__(self, packages: list[Package]) -> None:
        self.definitions: dict[Key, tuple[Package, Json]] = {}
        self.paths: dict[Key, list[str]] = {}
        modules: deque[tuple[str, Package, Json]] = deque()
        for package in packages:
            for number, entry in package.document["paths"].items():
                if entry["crate_id"] == 0 and number in package.document["index"]:
                    self.definitions[package.key(number)] = package, package.item(number)
            root = package.item(package.document["root"])
            if not is_hidden(root):
                modules.append((root["name"], package, root))
        while modules:
            prefix, package, module = modules.popleft()
            for name, key in self.exports(package, module):
                self.paths.setdefault(key, []).append(f"{prefix}::{name}")
                if key[1] == "module" and key in self.definitions:
                    modules.append((f"{prefix}::{name}", *self.definitions[key]))

    def exports(self, package: Package, module: Json) -> Iterator[tuple[str, Key]]:
        for item in filter(is_public, package.items(module["inner"]["module"]["items"])):
            use = item["inner"].get("use")
            key = package.key((use or item)["id"])
            if use and use["is_glob"]:
                yield from self.exports(*self.definitions[key])
            elif key not in self.definitions or not is_hidden(self.definitions[key][1]):
                yield (use or item)["name"], key

    def name(self, key: Key) -> str:
        path = key[0]
        if path.startswith("starling"):
            if key not in self.paths:
                raise InternalTypeError(path)
            # A former name may come first.
            return min(self.paths[key], key=lambda it: it.split("::")[-1] != path.split("::")[-1])
        for pattern, public in PUBLIC_PATHS:
            path = re.sub(pattern, public, path)
        return path


@dataclass
class Syntax:
    """Writes the types and signatures of one package as source code."""

    api: Api
    package: Package
    self_type: str = "Self"
    elided: str = "'_"

    def path(self, path: Json, constraints: tuple[str, ...] = ()) -> str:
        key = self.package.key(path["id"])
        if key[1] == "type_alias" and key in self.api.definitions and key not in self.api.paths:
            package, alias = self.api.definitions[key]
            if not alias["inner"]["type_alias"]["generics"]["params"]:
                return Syntax(self.api, package).type(alias["inner"]["type_alias"]["type"])
        name = self.api.name(key)
        kind, args = variant(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return name + self.callable(args["inputs"], args["output"])
        parts = [self.argument(argument) for argument in args["args"]]
        for it in args["constraints"]:
            kind, value = variant(it["binding"])
            parts.append(
                it["name"] + (f" = {self.argument(value)}" if kind == "equality" else f": {self.bounds(value)}")
            )
        return name + angled([*parts, *constraints])

    def callable(self, inputs: list[Json], output: Json) -> str:
        inner = replace(self, elided="'_")
        return f"({', '.join(map(inner.type, inputs))}){inner.result(output)}"

    def result(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def lifetime(self, name: str | None) -> str:
        return self.elided if name is None or name == "'_" else name

    def argument(self, argument: Json) -> str:
        kind, value = variant(argument)
        if kind == "lifetime":
            return self.lifetime(value)
        return self.type(value) if kind == "type" else str(value["expr"])

    def trait(self, bound: Json) -> str:
        lifetimes = [it["name"] for it in bound["generic_params"]]
        binder = f"for{angled(lifetimes)} " if lifetimes else ""
        return binder + ("?" if bound.get("modifier") == "maybe" else "") + self.path(bound["trait"])

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, value in map(variant, bounds):
            if kind == "use":
                parts.append(f"use<{', '.join(self.lifetime(variant(it)[1]) for it in value)}>")
            else:
                parts.append(self.trait(value) if kind == "trait_bound" else self.lifetime(value))
        return " + ".join(parts)

    def type(self, type_: Json) -> str:
        kind, it = variant(type_)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return str({"Self": self.self_type, "never": "!"}.get(it, it))
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{self.lifetime(it['lifetime'])} ".removeprefix("'_ ")
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "impl_trait":
                return f"(impl {self.bounds(it)})"
            case "dyn_trait":
                lifetimes = [self.lifetime(it["lifetime"])] if it["lifetime"] else []
                return f"(dyn {' + '.join([*map(self.trait, it['traits']), *lifetimes])})"
            case "function_pointer":
                return "fn" + self.callable([pair[1] for pair in it["sig"]["inputs"]], it["sig"]["output"])
            case "qualified_path":
                base = self.type(it["self_type"])
                if it["trait"] and it["trait"]["path"]:
                    base = f"<{base} as {self.path(it['trait'])}>"
                return f"{base}::{it['name']}"
        raise NotImplementedError(kind)

    def generics(self, *lists: Json) -> "Generics":
        result = Generics()
        for generics in lists:
            for parameter in generics["params"]:
                name, (kind, it) = parameter["name"], variant(parameter["kind"])
                if kind == "lifetime":
                    result.lifetimes.append(name)
                    result.conditions += [f"{name}: {other}" for other in it["outlives"]]
                elif kind == "const":
                    result.types[name] = f"const {name}: {self.type(it['type'])}"
                elif not it["is_synthetic"]:
                    result.types[name] = f"{name}: {self.bounds(it['bounds'])}".removesuffix(": ")
            for kind, it in map(variant, generics["where_predicates"]):
                if kind == "bound_predicate":
                    result.conditions.append(f"{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        return result


@dataclass
class Generics:
    lifetimes: list[str] = field(default_factory=list)
    # The declaration of each type or constant parameter, by name.
    types: dict[str, str] = field(default_factory=dict)
    conditions: list[str] = field(default_factory=list)

    def declared(self) -> str:
        return angled([*self.lifetimes, *self.types.values()])

    def used(self) -> str:
        return angled([*self.lifetimes, *self.types])

    def where(self) -> str:
        return f" where {', '.join(self.conditions)}" if self.conditions else ""

    def function(self, parameters: str, result: str, body: str, name: str = "f") -> str:
        return f"fn {name}{self.declared()}({parameters}){result}{self.where()} {{ {body} }}"


def arm(syntax: Syntax, path: str, item: Json) -> str:
    """A match arm that names all fields of a struct or a variant, and their types."""
    kind, shape = variant(variant(item["inner"])[1]["kind"])
    if is_hidden(item) or (is_open(item) and shape is None):
        return f"{path} {{ .. }} => {{}}"
    if shape is None:
        return f"{path} => {{}}"
    fields = syntax.package.items(shape if kind == "tuple" else shape["fields"])
    visible = [it for it in fields if it["visibility"] == "public" or "variant" in item["inner"]]
    is_whole = len(visible) == len(fields) and not is_open(item)
    patterns, checks = [], ""
    for number, it in enumerate(visible):
        if is_hidden(it) and not is_whole:
            continue
        patterns.append(f"v{number}" if kind == "tuple" and is_whole else f"{it['name']}: v{number}")
        try:
            checks += f"\n        is::<{syntax.type(it['inner']['struct_field'])}>(v{number});"
        except InternalTypeError as error:
            print(f"not checked: the type of {path}.{it['name']} has {error}", file=sys.stderr)
    listed = ", ".join(patterns + [".."] * (not is_whole))
    pattern = f"({listed})" if kind == "tuple" and is_whole else f" {{ {listed} }}"
    return f"{path}{pattern} => {{{checks} }}"


def shape(syntax: Syntax, path: str, item: Json) -> str:
    kind, it = variant(item["inner"])
    generics = syntax.generics(it["generics"])
    syntax = replace(syntax, self_type=path + generics.used())
    if kind == "struct":
        arms = [arm(syntax, path, item)]
    else:
        variants = [it for it in syntax.package.items(it["variants"]) if not (is_open(item) and is_hidden(it))]
        arms = [arm(syntax, f"{path}::{it['name']}", it) for it in variants] + ["_ => {}"] * is_open(item)
    return generics.function(f"v: &{syntax.self_type}", "", "\n    ".join(["match v {", *arms]) + " }")


def call(syntax: Syntax, path: str, function: Json, *outer: Json) -> str:
    """A function with the released signature, which calls the present one."""
    generics = syntax.generics(*outer, function["generics"])
    inputs, output = function["sig"]["inputs"], function["sig"]["output"]
    types = [syntax.type(type_) for _, type_ in inputs]
    if inputs and inputs[0][0] == "self" and "borrowed_ref" in inputs[0][1]:
        # Elided lifetimes of the result are that of `self`.
        lifetime = inputs[0][1]["borrowed_ref"]["lifetime"]
        syntax = replace(syntax, elided=lifetime or "'this")
        generics.lifetimes += ["'this"] * (not lifetime)
        types[0] = syntax.type(inputs[0][1])
    if "'_" in path:
        generics.lifetimes.append("'own")
        syntax = replace(syntax, self_type=syntax.self_type.replace("'_", "'own"))
        types = [it.replace("'_", "'own") for it in types]
    own = list(syntax.generics(function["generics"]).types)
    names = [f"v{number}" for number in range(len(inputs))]
    body = f"{path}{'::' * bool(own)}{angled(own)}({', '.join(names)})"
    qualifier = "const " * function["header"]["is_const"]
    if function["header"]["is_async"]:
        is_generic = generics.types or any("impl " in it or "dyn " in it for it in types)
        qualifier, body = "async ", f"{body}.await" if is_generic else f"send({body}).await"
    parameters = ", ".join(f"{name}: {type_}" for name, type_ in zip(names, types, strict=True))
    return str(qualifier + generics.function(parameters, syntax.result(output), body))


def implementation(syntax: Syntax, path: str, trait: Json, with_provided: bool) -> str:
    """A user's implementation of a trait."""
    members = []
    for item in syntax.package.items(trait["items"]):
        kind, it = variant(item["inner"])
        if kind != "function":
            members.append(f"type {item['name']} = u8;")
        elif not it["has_body"] or (with_provided and not is_hidden(item)):
            inputs = [f"{name if name == 'self' else '_'}: {syntax.type(type_)}" for name, type_ in it["sig"]["inputs"]]
            result = syntax.result(it["sig"]["output"])
            body = "loop {}"
            if result.startswith(" -> (impl "):
                body = "std::future::pending()" if "Future<" in result else "std::iter::empty()"
            method = syntax.generics(it["generics"]).function(", ".join(inputs), result, body, item["name"])
            members.append("async " * it["header"]["is_async"] + method)
    generics = syntax.generics(trait["generics"])
    name = path + generics.used()
    generics.types["Any"] = "Any"
    generics.conditions.append(f"Self: {syntax.bounds(trait['bounds'])}")
    head = f"struct Own<Any>(Any); impl{generics.declared()} {name} for Own<Any>{generics.where()} {{"
    return "\n    ".join([head, *members]) + " }"


def members(syntax: Syntax, blocks: list[Json]) -> Iterator[str]:
    """Uses the methods, constants and traits of `impl` blocks."""
    traits: dict[str, list[str]] = {}
    for block in (it["inner"]["impl"] for it in blocks if not is_hidden(it)):
        trait = block["trait"]
        if block["blanket_impl"] or block["is_negative"] or (trait and trait["path"].split("::")[-1] in IGNORED_TRAITS):
            continue
        items = syntax.package.items(block["items"])
        try:
            inner = replace(syntax, self_type=syntax.type(block["for"]))
            if trait:
                inner = replace(inner, elided="'static")
                types = [(it["name"], it["inner"]["assoc_type"]["type"]) for it in items if "assoc_type" in it["inner"]]
                bound = inner.path(trait, tuple(f"{name} = {inner.type(type_)}" for name, type_ in types))
                check = inner.generics(block["generics"]).function(f"v: {inner.type(block['for'])}", " -> impl $", "v")
                traits.setdefault(check, []).append(bound)
                continue
        except InternalTypeError:
            # An implementation of an internal trait, or for an internal type, is internal itself.
            continue
        for item in filter(is_public, items):
            path, (kind, it) = f"<{inner.self_type}>::{item['name']}", variant(item["inner"])
            try:
                if kind == "function":
                    yield call(inner, path, it, block["generics"])
                else:
                    body = f"is::<{inner.type(it['type'])}>(&{path});"
                    yield inner.generics(block["generics"]).function("", "", body)
            except InternalTypeError as error:
                print(f"not checked: {path} has {error}", file=sys.stderr)
    for check, bounds in traits.items():
        yield check.replace("$", " + ".join(sorted(bounds)))


def uses(syntax: Syntax, path: str, item: Json) -> Iterator[str]:
    kind, it = variant(item["inner"])
    match kind:
        case "struct" | "enum":
            yield shape(syntax, path, item)
            yield from members(syntax, syntax.package.items(it["impls"]))
        case "function":
            yield call(syntax, path, it)
        case "constant" | "static":
            yield f"const _: &{syntax.type(it['type'])} = &{path};"
        case "type_alias":
            generics = syntax.generics(it["generics"])
            yield generics.function(f"v: &{path}{generics.used()}", "", f"is::<{syntax.type(it['type'])}>(v);")
        case "trait":
            yield implementation(syntax, path, it, with_provided=False)
            yield implementation(syntax, path, it, with_provided=True)
            if it["is_dyn_compatible"] and all("function" in m["inner"] for m in syntax.package.items(it["items"])):
                generics = syntax.generics(it["generics"])
                yield generics.function(f"v: &dyn {path}{generics.used()}", "", "")


def main() -> None:
    files = sorted(Path(sys.argv[1]).glob("starling*.json"))
    api = Api([Package(json.loads(file.read_text())) for file in files])
    print("// @generated by `.ci/witness generate`. Never edit this file.\n\nuse crate::{is, send};")
    for key, paths in sorted(api.paths.items()):
        print(f"\nuse {{{', '.join(f'{path} as _' for path in paths)}}};")
        if key in api.definitions:
            package, item = api.definitions[key]
            try:
                for code in dict.fromkeys(uses(Syntax(api, package), api.name(key), item)):
                    print(f"const _: () = {{ {code} }};")
            except InternalTypeError as error:
                print(f"not checked: {paths[0]} has {error}", file=sys.stderr)


if __name__ == "__main__":
    main()
