"""Prints rustdoc's types, bounds and generics as Rust source for another crate."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace

from exports import Crate, Json, Workspace, variant

# Rustdoc names a dependency's item by its defining path, which often has private modules. These
# substitutions apply in order; add one if a new recording does not compile.
PUBLIC_PATHS = [
    (r"^(?:core|alloc|std)::(?:\w+::)*(Atomic\w*)$", r"std::sync::atomic::\1"),
    (r"^(?:core|alloc|std)::(\w+)::(?:\w+::)*", r"std::\1::"),
    (r"^std::(?:boxed|clone|convert|default|future|option|result|string)::(?!Infallible)", ""),
    (
        r"^std::\w+::(Vec|Copy|Send|Sync|Sized|Unpin|(?:Partial)?(?:Eq|Ord)|Fn\w*|\w*Iterator)$",
        r"\1",
    ),
    (r"^std::\w+::(Arc|BTreeMap|BTreeSet|Debug|Display|Hash|(?:Ref)?UnwindSafe)$", r"\1"),
    (r"^serde_core::(?:\w+::(?=(?:Des|S)erialize$))?", "serde::"),
    (r"^futures_core::", "futures::"),
    (r"^(bytes|http|mysql_async|object_store|rcgen|redb)::(?:\w+::)*", r"\1::"),
    (r"^(prost|tonic)::(?:error|message|request|response|status)::", r"\1::"),
    (
        r"^((?:jiff|prost|tokio(?!::sync|::time)|tonic(?!::service))::\w+|axum::serve)::(?:\w+::)*(?=[A-Z])",
        r"\1::",
    ),
    (r"^(mysql_common::binlog::events)::\w+::", r"\1::"),
    (r"^tonic::transport::Connected", "tonic::transport::server::Connected"),
    (r"^rustls::crypto::signer::", "tokio_rustls::rustls::sign::"),
    (r"^(?:http_body::|tower_service::|(?=http::))", "tonic::codegen::"),
]


class Unnameable(Exception):
    """A signature contains a type that has no public path."""


def enclose(opening: str, parts: Iterable[str], closing: str = "") -> str:
    """Returns a comma-separated list, or nothing if it has no parts."""
    text = ", ".join(parts)
    return f"{opening}{text}{closing}" if text else ""


@dataclass(frozen=True)
class Printer:
    workspace: Workspace
    crate: Crate
    self_type: str = "Self"
    elided_lifetime: str | None = None
    """Replaces elided lifetimes."""
    infers_unnameable: bool = False
    """Whether a type without a public path becomes `_`, which only function bodies allow."""

    def type(self, node: Json | None) -> str:
        kind, inner = variant(node or {"tuple": []})
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "primitive":
                return "!" if inner == "never" else inner
            case "generic":
                return self.self_type if inner == "Self" else inner
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                return self._reference(inner)
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                lifetime = [self._lifetime(inner["lifetime"])] if inner["lifetime"] else []
                return "dyn " + " + ".join([*map(self._trait_bound, inner["traits"]), *lifetime])
            case "function_pointer":
                inputs = [node for _, node in inner["sig"]["inputs"]]
                return f"{self._binder(inner)}fn{self._callable(inputs, inner['sig']['output'])}"
            case "qualified_path":
                owner = self.type(inner["self_type"])
                if inner["trait"] and inner["trait"]["path"]:
                    owner = f"<{owner} as {self.path(inner['trait'])}>"
                return f"{owner}::{inner['name']}"
        raise NotImplementedError(f"type {node}")

    def returns(self, node: Json | None) -> str:
        return f" -> {self.type(node)}" if node else ""

    def path(self, path: Json, constraints: Iterable[str] = ()) -> str:
        name = self._name(path["id"])
        if not name:
            if self.infers_unnameable:
                return "_"
            raise Unnameable(path["path"])
        kind, args = variant(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return name + self._callable(args["inputs"], args["output"])
        parts = [*map(self._argument, args["args"]), *map(self._constraint, args["constraints"])]
        return name + enclose("<", [*parts, *constraints], ">")

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self._bound, bounds))

    def parameters(self, generics: Json) -> list[str]:
        """Returns the declarations of generic parameters, except those of `impl Trait`."""
        declared = []
        for parameter in generics["params"]:
            kind, inner = variant(parameter["kind"])
            if kind == "const":
                declared.append(f"const {parameter['name']}: {self.type(inner['type'])}")
            elif not inner.get("is_synthetic"):
                bounds = self.bounds(inner.get("bounds", [])) or " + ".join(
                    inner.get("outlives", [])
                )
                declared.append(parameter["name"] + enclose(": ", [bounds]))
        return declared

    def predicates(self, generics: Json) -> list[str]:
        predicates = [
            f"{inner['lifetime']}: {' + '.join(inner['outlives'])}"
            if kind == "lifetime_predicate"
            else f"{self._binder(inner)}{self.type(inner['type'])}: {self.bounds(inner['bounds'])}"
            for kind, inner in map(variant, generics["where_predicates"])
        ]
        # `T::Error` becomes ambiguous when a check combines an impl's bounds with a method's.
        if predicates and (bound := re.fullmatch(r"(\w+): ([\w:]+<[\w:]+>)", predicates[0])):
            qualified = f"<{bound[1]} as {bound[2]}>::"
            return [re.sub(rf"^{bound[1]}::", qualified, text) for text in predicates]
        return predicates

    def _name(self, item_id: int) -> str | None:
        if export := self.workspace.resolve(self.crate, item_id):
            return self.workspace.short_names.get(export) or next(iter(export.paths), None)
        name = self.crate.definition(item_id)[1]
        if any(name.startswith(f"{crate.name}::") for crate in self.workspace.crates):
            return None
        for pattern, replacement in PUBLIC_PATHS:
            name = re.sub(pattern, replacement, name)
        return name

    def _lifetime(self, name: str | None) -> str:
        return name if name and name != "'_" else self.elided_lifetime or "'_"

    def _reference(self, reference: Json) -> str:
        lifetime, target = self._lifetime(reference["lifetime"]), self.type(reference["type"])
        if target.startswith(("dyn ", "impl ")) and " + " in target:
            target = f"({target})"
        prefix = "&" if lifetime == "'_" else f"&{lifetime} "
        return f"{prefix}{'mut ' if reference['is_mutable'] else ''}{target}"

    def _callable(self, inputs: list[Json], output: Json | None) -> str:
        nested = replace(self, elided_lifetime=None)
        return f"({', '.join(map(nested.type, inputs))}){nested.returns(output)}"

    def _argument(self, argument: Json) -> str:
        kind, inner = variant(argument)
        if kind == "const":
            return inner["expr"]
        return self._lifetime(inner) if kind == "lifetime" else self.type(inner)

    def _constraint(self, constraint: Json) -> str:
        kind, inner = variant(constraint["binding"])
        if kind == "equality":
            return f"{constraint['name']} = {self.type(inner['type'])}"
        return f"{constraint['name']}: {self.bounds(inner)}"

    def _binder(self, node: Json) -> str:
        return enclose("for<", (parameter["name"] for parameter in node["generic_params"]), "> ")

    def _trait_bound(self, bound: Json) -> str:
        modifier = "?" if bound.get("modifier") == "maybe" else ""
        return self._binder(bound) + modifier + self.path(bound["trait"])

    def _bound(self, bound: Json) -> str:
        kind, inner = variant(bound)
        if kind == "use":
            return f"use<{', '.join(self._lifetime(variant(name)[1]) for name in inner)}>"
        return self._lifetime(inner) if kind == "outlives" else self._trait_bound(inner)
