"""Reads rustdoc JSON, and finds every path by which another crate can name an item."""

import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]
Definition = tuple[str, str]
"""An item's kind and defining path, which identify it across crates."""

FORMAT_VERSION = 57
TYPE_KINDS = ("struct", "enum", "trait", "type_alias")


def variant(value: Json | str) -> tuple[str, Any]:
    """Splits a serialized Rust enum into its tag and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Crate:
    def __init__(self, file: Path) -> None:
        self.name = file.stem
        self.json: Json = json.loads(file.read_text())
        if self.json["format_version"] != FORMAT_VERSION:
            raise SystemExit(f"{file}: expected rustdoc format {FORMAT_VERSION} (Rust 1.95)")

    def item(self, item_id: int) -> Json:
        return self.json["index"][str(item_id)]

    def definition(self, item_id: int) -> Definition:
        summary = self.json["paths"][str(item_id)]
        return summary["kind"], "::".join(summary["path"])


@dataclass(eq=False)
class Export:
    crate: Crate
    item: Json
    paths: list[str] = field(default_factory=list)
    """The public paths; hidden ones come last."""

    @property
    def kind(self) -> str:
        return variant(self.item["inner"])[0]


class Workspace:
    def __init__(self, crates: list[Crate]) -> None:
        self.crates = crates
        self._items = {
            (crate.name, item["id"]): Export(crate, item)
            for crate in crates
            for item in crate.json["index"].values()
        }
        self.definitions = {
            export.crate.definition(export.item["id"]): export
            for export in self._items.values()
            if str(export.item["id"]) in export.crate.json["paths"] and export.item["crate_id"] == 0
        }
        self.paths: dict[str, list[str]] = {}
        """The names in each public module."""
        for crate in crates:
            self._visit(self._items[crate.name, crate.json["root"]], crate.name)
        self.exports = [export for export in self._items.values() if export.paths]
        for export in self.exports:
            self._sort_paths(export)
        self.exports.sort(key=lambda export: export.paths[0])
        self.short_names = self._choose_short_names()

    def resolve(self, crate: Crate, item_id: int) -> Export | None:
        """Returns None for an item of a dependency."""
        local = self._items.get((crate.name, item_id))
        if local and local.item["crate_id"] == 0:
            return local
        return self.definitions.get(crate.definition(item_id))

    def _members(self, module: Export) -> dict[tuple[str, bool], Export | None]:
        """Returns a module's items by name and namespace. Named items shadow glob imports."""
        named: dict[tuple[str, bool], Export | None] = {}
        globbed: dict[tuple[str, bool], Export | None] = {}
        for item_id in module.item["inner"]["module"]["items"]:
            item = module.crate.item(item_id)
            reference = item["inner"].get("use", item)
            target = self.resolve(module.crate, reference["id"])
            if reference.get("is_glob"):
                assert target, f"glob import of a dependency: {reference['source']}"
                globbed |= self._members(target)
            else:
                is_value = target is not None and target.kind not in (*TYPE_KINDS, "module")
                named[reference["name"], is_value] = target
        return globbed | named

    def _visit(self, module: Export, path: str) -> None:
        members = self._members(module)
        self.paths[path] = sorted({name for name, _ in members})
        for (name, _), member in members.items():
            if member and member.kind == "module":
                self._visit(member, f"{path}::{name}")
            elif member:
                member.paths.append(f"{path}::{name}")

    @staticmethod
    def _sort_paths(export: Export) -> None:
        defined = export.crate.definition(export.item["id"])[1].split("::")
        export.paths.sort(key=lambda path: (len(set(path.split("::")) - set(defined)), path))

    def _choose_short_names(self) -> dict[Export, str]:
        """Returns the types and traits that can be imported under their own names."""
        names = {e: e.paths[0].split("::")[-1] for e in self.exports if e.kind in TYPE_KINDS}
        uses = Counter([*names.values(), "Result"])
        return {export: name for export, name in names.items() if uses[name] == 1}
