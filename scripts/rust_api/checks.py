"""Turns exported items into Rust code that compiles only while the items keep their shapes.

tests/compat/rust_api/main.rs defines the macros and traits that this code uses.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from exports import Crate, Export, Json, Workspace, variant
from syntax import Printer, Unnameable, enclose

UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
TRAIT_GROUPS = {
    "AutoTraits": {"Send", "Sync", "Unpin", "UnwindSafe", "RefUnwindSafe"},
    "Serde": {"serde::Serialize", "for<'de> serde::Deserialize<'de>"},
}
# Rustdoc does not say whether a future is `Send`. All are, except those of these functions.
LOCAL_FUTURES = {
    "connector_archive::restore::integrity_check::check_integrity",
    "worker::connector::archive::check::check",
    "worker::compat::connector::archive::check::check",
}


@dataclass(frozen=True)
class Generics:
    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def extend(self, printer: Printer, generics: Json) -> "Generics":
        return Generics(
            (*self.parameters, *printer.parameters(generics)),
            (*self.predicates, *printer.predicates(generics)),
        )

    @property
    def declaration(self) -> str:
        return enclose("<", sorted(self.parameters, key=lambda text: text[0] != "'"), ">")

    @property
    def arguments(self) -> list[str]:
        return [text.removeprefix("const ").split(":")[0] for text in self.parameters]

    @property
    def where(self) -> str:
        return enclose(" where ", self.predicates)


def restore_async(source: str) -> str:
    """Reverses the expansion of `#[async_trait]` in a signature, which triples its length."""
    boxed = r"(.*) -> std::pin::Pin<Box<dyn Future<Output = (.*)> \+ Send \+ 'async_trait>>.*"
    source = re.sub(boxed, r"async \1 -> \2", source)
    source = re.sub(r"('life\d+, )*'async_trait", "", source).replace("<>", "")
    return re.sub(r"'life\d+", "'_", source).replace("&'_ ", "&")


class CrateChecks:
    """The checks of one crate."""

    def __init__(self, workspace: Workspace, crate: Crate) -> None:
        self.workspace, self.crate = workspace, crate
        self.printer = Printer(workspace, crate)
        self.lines: list[str] = []
        self._name_uses: Counter[str] = Counter()
        self._statements: dict[tuple[str, Generics], list[str]] = defaultdict(list)
        for module, names in sorted(workspace.paths.items()):
            if module.split("::")[0] == crate.name:
                self.lines.append(f"const _: () = {{ use ::{module}::{{{', '.join(names)}}}; }};")
        for export in workspace.exports:
            if export.crate is crate:
                self._check_export(export)

    @contextmanager
    def _unless_unnameable(self, subject: str) -> Iterator[None]:
        try:
            yield
        except Unnameable as missing:
            self.lines.append(f"// Not checked: {subject}, because `{missing}` is not exported.")

    def _unique(self, path: str) -> str:
        """Returns an unused identifier that does not depend on unrelated items."""
        name = "_".join(re.findall(r"\w\w+", path)[-2:])
        self._name_uses[name] += 1
        return f"{name}_{self._name_uses[name]}"

    def _check_export(self, export: Export) -> None:
        kind, inner = variant(export.item["inner"])
        if kind in ("function", "constant", "static"):
            for path in export.paths:
                self._check_value(path, export.item, self.printer, Generics())
            return
        name = self.workspace.short_names.get(export, export.paths[0])
        generics = Generics().extend(self.printer, inner["generics"])
        arguments = enclose("<", generics.arguments, ">")
        own_type = name + arguments
        others = [path + arguments for path in export.paths[1:]]
        if kind == "trait":
            self._check_trait(own_type, inner, generics, others)
            return
        if kind == "type_alias":
            with self._unless_unnameable(name):
                others.append(self.printer.type(inner["type"]))
        for other in others:
            signature = f"(it: Exactly<{own_type}>) -> Exactly<{other}>"
            self._add_function(name, generics, signature, "it")
        if kind != "type_alias":
            self._statements[own_type, generics] += self._shape(export.item)
            self._check_impls(name, inner["impls"], generics)
        for number, ((owner, scope), statements) in enumerate(self._statements.items()):
            if statements:
                header = f"impl{scope.declaration} CheckedType<{number}> for {owner}{scope.where}"
                body = [f"    {statement};" for statement in statements]
                self.lines += [f"{header} {{ fn check() {{", *body, "} }"]
        self._statements.clear()

    def _add_function(
        self, name: str, generics: Generics, signature: str, body: str, qualifier: str = ""
    ) -> None:
        head = f"{qualifier}fn {self._unique(name)}{generics.declaration}"
        self.lines.append(f"{head}{signature}{generics.where} {{ {body} }}")

    def _shape(self, item: Json) -> list[str]:
        """Checks the fields of a struct, or the variants of an enum."""
        kind, inner = variant(item["inner"])
        if kind == "struct":
            return self._fields("Self", item)
        variants = {f"Self::{v['name']}": v for v in map(self.crate.item, inner["variants"])}
        patterns, statements = [], []
        for path, member in variants.items():
            is_unit = member["inner"]["variant"]["kind"] == "plain" and is_exhaustive(member)
            patterns.append(path if is_unit else f"{path} {{ .. }}")
            statements += [] if is_unit else self._fields(path, member)
        arms = " | ".join(patterns if is_exhaustive(item) else [*patterns, "_"])
        return [f"|it: Self| match it {{ {arms} => () }}", *statements]

    def _fields(self, path: str, item: Json) -> list[str]:
        printer = replace(self.printer, infers_unnameable=True)
        kind, inner = variant(variant(item["inner"])[1]["kind"])
        if inner is None:
            return [f"let _: Self = {path}"] if is_exhaustive(item) else []
        ids = inner if kind == "tuple" else inner["fields"]
        has_private = None in ids if kind == "tuple" else inner["has_stripped_fields"]
        fields = [self.crate.item(field) for field in ids if field is not None]
        types = {field["name"]: printer.type(field["inner"]["struct_field"]) for field in fields}
        listed = ", ".join(f"{name}: {text}" for name, text in types.items())
        if has_private or not is_exhaustive(item):
            return [f"fields!({path} {{ {listed} }})"] if fields else []
        if kind == "tuple":
            return [f"let _: fn({', '.join(types.values())}) -> Self = {path}"]
        return [f"literal!({path} {{ {listed} }})"]

    def _check_value(self, path: str, item: Json, printer: Printer, scope: Generics) -> None:
        """Checks a constant or a function. `Self::` starts the path of an inherent item."""
        kind, inner = variant(item["inner"])
        is_inherent = path.startswith("Self::")
        outside_path = path.replace("Self::", f"<{printer.self_type}>::")
        nested = replace(printer, self_type="Self", infers_unnameable=True)
        with self._unless_unnameable(outside_path):
            if kind != "function":
                statement = f"let _: Exactly<{nested.type(inner['type'])}> = type_of(&{path})"
            elif pointer := function_pointer(inner, nested):
                statement = f"let _: {pointer} = {path}"
            else:
                try:
                    self._check_call(outside_path, inner, printer, scope)
                except Unnameable:
                    self._check_inferred_call(outside_path, inner, printer, scope)
                return
            if is_inherent:
                self._statements[printer.self_type, scope].append(statement)
            else:
                self.lines.append(f"const _: () = {{ {statement}; }};")

    def _check_call(self, path: str, function: Json, printer: Printer, scope: Generics) -> None:
        """Calls a function from another one that has its released signature."""
        lifetimes, inputs, output = signature_parts(function, printer)
        generics = scope.extend(printer, function["generics"])
        own = [name for name in generics.arguments[len(scope.parameters) :] if name[0] != "'"]
        generics = replace(generics, parameters=(*lifetimes, *generics.parameters))
        names = [chr(ord("a") + index) for index in range(len(inputs))]
        call = f"{path}{enclose('::<', own, '>')}({', '.join(names)})"
        parameters = ", ".join(f"{name}: {text}" for name, text in zip(names, inputs, strict=True))
        qualifier = "const " if function["header"]["is_const"] else ""
        if function["header"]["is_async"]:
            # Whether a generic future is `Send` depends on the caller's types.
            is_generic = "impl " in parameters or any(p[0] != "'" for p in generics.parameters)
            is_send = not is_generic and path not in LOCAL_FUTURES
            qualifier, call = "async ", f"send({call}).await" if is_send else f"{call}.await"
        self._add_function(path, generics, f"({parameters}){output}", call, qualifier)

    def _check_inferred_call(
        self, path: str, function: Json, printer: Printer, scope: Generics
    ) -> None:
        """Calls a function whose signature has a type that is not exported."""
        generics, signature = scope.extend(printer, function["generics"]), function["sig"]
        printer = replace(printer, infers_unnameable=True)
        arguments = ", ".join(f"any::<{printer.type(node)}>()" for _, node in signature["inputs"])
        call = f"{path}({arguments}){'.await' if function['header']['is_async'] else ''}"
        body = f"let _: {printer.type(signature['output'])} = {call};"
        self._add_function(path, generics, "()", body, "async ")

    def _check_impls(self, name: str, ids: list[int], declared: Generics) -> None:
        bounds: dict[tuple[str, Generics], set[str]] = defaultdict(set)
        for impl in (self.crate.item(impl_id)["inner"]["impl"] for impl_id in ids):
            if impl["blanket_impl"] or impl["is_negative"]:
                continue
            with self._unless_unnameable(f"an implementation for {name}"):
                printer = replace(self.printer, self_type=self.printer.type(impl["for"]))
                generics = Generics().extend(printer, impl["generics"])
                if impl["is_synthetic"]:
                    # Rustdoc omits the type's own bounds from the impls of auto traits.
                    generics = replace(
                        declared, predicates=declared.predicates + generics.predicates
                    )
                items = [self.crate.item(item_id) for item_id in impl["items"]]
                if not impl["trait"]:
                    for item in items:
                        self._check_value(f"Self::{item['name']}", item, printer, generics)
                elif impl["trait"]["path"].split("::")[-1] not in {*UNSTABLE_TRAITS, "Drop"}:
                    bound = printer.path(impl["trait"], associated_types(items, printer))
                    if generics == Generics(("'de",)):
                        generics, bound = Generics(), f"for<'de> {bound}"
                    bounds[printer.self_type, generics].add(bound)
        for (owner, generics), traits in bounds.items():
            for group, members in TRAIT_GROUPS.items():
                if members <= traits:
                    traits = traits - members | {group}
            self._check_bounds(name, generics, owner, " + ".join(sorted(traits)))

    def _check_bounds(self, name: str, generics: Generics, owner: str, bounds: str) -> None:
        if "'_" in owner + bounds or re.search("&[^']", owner + bounds):
            generics = replace(generics, parameters=("'any", *generics.parameters))
            owner, bounds = (
                re.sub("&(?!')", "&'_ ", t).replace("'_", "'any") for t in (owner, bounds)
            )
        if owner.startswith(("dyn ", "[")) or owner == "str":
            signature = f"(it: Box<{owner}>) -> Box<impl ?Sized + {bounds}>"
        else:
            signature = f"(it: {owner}) -> impl {bounds}"
        self._add_function(name, generics, signature, "it")

    def _check_trait(self, name: str, trait: Json, scope: Generics, aliases: list[str]) -> None:
        supertraits = self.printer.bounds(trait["bounds"])
        implementor = replace(scope, parameters=(*scope.parameters, f"This: {name}"))
        for implied in filter(None, [supertraits, *aliases]):
            self._check_bounds(name, implementor, "This", implied)
        if trait["is_dyn_compatible"] and not any(
            "assoc_type" in self.crate.item(item_id)["inner"] for item_id in trait["items"]
        ):
            self._add_function(name, scope, f"(_: &dyn {name})", "")
        self._check_impls(name, trait["implementations"], scope)
        with self._unless_unnameable(f"an outside implementation of {name}"):
            self._implement(name, trait, scope, overrides_defaults=False)
            if any(has_default(self.crate.item(item_id)) for item_id in trait["items"]):
                self._implement(name, trait, scope, overrides_defaults=True)

    def _implement(self, name: str, trait: Json, scope: Generics, overrides_defaults: bool) -> None:
        """Implements a trait for a type that has only the released supertraits."""
        parameters, body = ["This"], []
        supertraits = self.printer.bounds(trait["bounds"])
        predicates = [f"Self: {supertraits}"] if supertraits else []
        for item in map(self.crate.item, trait["items"]):
            kind, inner = variant(item["inner"])
            if has_default(item) and not overrides_defaults:
                continue
            if kind == "assoc_type":
                parameters.append(f"Any{item['name']}")
                bounds = self.printer.bounds(inner["bounds"]).replace("Self::", "Any")
                predicates.append(f"{parameters[-1]}: {bounds}")
                body.append(f"type {item['name']} = {parameters[-1]};")
            elif kind == "assoc_const":
                body.append(f"const {item['name']}: {self.printer.type(inner['type'])} = panic!();")
            else:
                body.append(f"{self._declaration(item['name'], inner)} {{ loop {{}} }}")
        generics = Generics((*scope.parameters, *parameters), (*scope.predicates, *predicates))
        outside = f"Outside<({', '.join(parameters)},), {str(overrides_defaults).lower()}>"
        if "'async_trait" in str([self.crate.item(item_id) for item_id in trait["items"]]):
            self.lines.append("#[tonic::async_trait]")
        header = f"impl{generics.declaration} {name} for {outside}{generics.where} {{"
        self.lines += [header, *(f"    {line}" for line in body), "}"]

    def _declaration(self, name: str, function: Json) -> str:
        generics = Generics().extend(self.printer, function["generics"])
        parameters = ", ".join(
            f"{'self' if parameter == 'self' else '_'}: {self.printer.type(node)}"
            for parameter, node in function["sig"]["inputs"]
        )
        parameters = re.sub(r"^self: (&[\w' ]*)?Self\b", r"\1self", parameters)
        head = (
            f"{'async ' if function['header']['is_async'] else ''}fn {name}{generics.declaration}"
        )
        output = self.printer.returns(function["sig"]["output"])
        return restore_async(f"{head}({parameters}){output}{generics.where}")


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in item["attrs"]


def has_default(trait_item: Json) -> bool:
    inner = variant(trait_item["inner"])[1]
    return bool(inner.get("has_body") or inner.get("value"))


def associated_types(items: list[Json], printer: Printer) -> list[str]:
    return [
        f"{item['name']} = {printer.type(item['inner']['assoc_type']['type'])}"
        for item in items
        if "assoc_type" in item["inner"]
    ]


def signature_parts(function: Json, printer: Printer) -> tuple[list[str], list[str], str]:
    """Returns added lifetimes, parameter types and the return clause, for use without `self`."""
    inputs, output = function["sig"]["inputs"], function["sig"]["output"]
    types = [printer.type(node) for _, node in inputs]
    if inputs and inputs[0][0] == "self" and (receiver := inputs[0][1].get("borrowed_ref")):
        borrowing = replace(printer, elided_lifetime=receiver["lifetime"] or "'this")
        if borrowing.returns(output) != printer.returns(output):
            added = [] if receiver["lifetime"] else ["'this"]
            return added, [borrowing.type(inputs[0][1]), *types[1:]], borrowing.returns(output)
    return [], types, printer.returns(output)


def function_pointer(function: Json, printer: Printer) -> str | None:
    """Returns the function's pointer type, unless that would omit a part of the signature."""
    header, generics = function["header"], function["generics"]
    if header["is_async"] or header["is_const"] or any(generics.values()):
        return None
    lifetimes, inputs, output = signature_parts(function, printer)
    if "impl " in output:
        return None
    return f"{enclose('for<', lifetimes, '> ')}fn({', '.join(inputs)}){output}"
