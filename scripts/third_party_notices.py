#!/usr/bin/env python3
"""Prints the license notices of the third-party code in a `sterna` binary for this platform.

Covers the binary's normal dependencies, the C libraries that they bundle, the Rust standard library
and uPlot. Works offline, from the crates that a build has downloaded. Fails if a crate declares no
license or if no license text is known for it.
"""

import os
import re
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
REGISTRIES = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo") / "registry/src"
# Matches the name of a notice file, or of a folder of such files.
NOTICE_NAME = re.compile(r"\.?((un)?licen[cs]e|copying|copyright|notice|authors)", re.IGNORECASE)
SOURCE_SUFFIXES = {".rs", ".c", ".h"}
# Folders of a crate that have their own entry below, or that are not compiled (SQLCipher).
SKIPPED_FOLDERS = {("zstd-sys", "zstd"), ("libsqlite3-sys", "sqlcipher")}

HEADER = """\
Third-party notices for Sterna

The sterna program is built from the components listed below. Each entry gives the name, version,
license expression and the numbers of its license texts, which follow the list. Where a component
offers a choice of licenses, Sterna uses it under one that is not copyleft.
"""

MIT_TERMS = """\
Permission is hereby granted, free of charge, to any person obtaining a copy of this software and
associated documentation files (the "Software"), to deal in the Software without restriction,
including without limitation the rights to use, copy, modify, merge, publish, distribute,
sublicense, and/or sell copies of the Software, and to permit persons to whom the Software is
furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial
portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT
NOT LIMITED TO THE WARRANTIES OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND
NONINFRINGEMENT. IN NO EVENT SHALL THE AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES
OR OTHER LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM, OUT OF OR IN
CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.
"""


@dataclass(frozen=True)
class Component:
    name: str
    version: str
    license: str
    texts: list[str]


def run(*command: str) -> str:
    result = subprocess.run(command, cwd=PROJECT, stdout=subprocess.PIPE, text=True, check=False)
    if result.returncode != 0:
        raise SystemExit(f"`{' '.join(command)}` failed")
    return result.stdout


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8", errors="replace")


def extract(pattern: str, file: Path) -> str:
    """Returns the first group of `pattern` in the file."""
    match = re.search(pattern, read(file), re.DOTALL)
    if not match:
        raise SystemExit(f"{file} does not match {pattern}")
    return match[1]


def crate_folders() -> list[Path]:
    """Returns the source folders of the binary's normal dependencies outside this workspace."""
    # `cargo metadata` would name the folders, but needs crates that a build does not download.
    options = ["--locked", "--offline", "--color=never", "--edges=normal", "--prefix=none"]
    folders = set()
    for line in run("cargo", "tree", "--package=sterna", *options).splitlines():
        if f" ({PROJECT}" in line:
            continue
        name, version = line.split()[:2]
        folder = min(REGISTRIES.glob(f"*/{name}-{version.removeprefix('v')}"), default=None)
        if not folder:
            raise SystemExit(f"the source of {line} is not in {REGISTRIES}")
        folders.add(folder)
    return sorted(folders)


def notice_files(name: str, folder: Path) -> list[Path]:
    def is_notice(file: Path) -> bool:
        parts = file.relative_to(folder).parts
        if (name, parts[0]) in SKIPPED_FOLDERS or file.suffix in SOURCE_SUFFIXES:
            return False
        return any(NOTICE_NAME.match(part) for part in parts) and file.is_file()

    return sorted(filter(is_notice, folder.rglob("*")))


def standard_texts(name: str, expression: str, authors: str) -> list[str]:
    """Returns an attribution and a license text for a component that ships no license file."""
    choices = re.split(r"\s+OR\s+|\s*/\s*", expression)
    attribution = f"Copyright (c) {authors}"
    if " AND " not in expression:
        if "Apache-2.0" in choices:
            return [attribution, read(PROJECT / "LICENSE")]
        if "MIT" in choices:
            return [f"{attribution}\n\n{MIT_TERMS}"]
    raise SystemExit(f"{name} has no license file, and no standard text is known for {expression}")


def crate_components(folder: Path) -> list[Component]:
    """Returns the crate, followed by any C library that it bundles under another license."""
    package = tomllib.loads(read(folder / "Cargo.toml"))["package"]
    name, version, expression = package["name"], package["version"], package.get("license")
    if not expression:
        raise SystemExit(f"{name} {version} declares no license")
    authors = ", ".join(package.get("authors", [])) or f"the authors of {name}"
    texts = [read(file) for file in notice_files(name, folder)]
    crate = Component(name, version, expression, texts or standard_texts(name, expression, authors))
    if name == "libsqlite3-sys":
        header = folder / "sqlite3/sqlite3.h"
        version = extract(r'#define SQLITE_VERSION +"(.+?)"', header)
        blessing = extract(r"(The author disclaims.+?you give\.)", header)
        blessing = re.sub(r"\n\*\* ?", "\n", blessing)
        return [crate, Component("SQLite", version, "blessing", [blessing])]
    if name == "zstd-sys":
        version = extract(r'\+zstd\.(.+?)"', folder / "Cargo.toml")
        texts = [read(folder / "zstd/LICENSE")]
        return [crate, Component("Zstandard", version, "BSD-3-Clause OR GPL-2.0-only", texts)]
    return [crate]


def standard_library() -> Component:
    name, expression = "Rust standard library", "MIT OR Apache-2.0"
    texts = standard_texts(name, expression, "The Rust Project Contributors")
    return Component(name, run("rustc", "--version").split()[1], expression, texts)


def uplot() -> Component:
    vendor = PROJECT / "coordinator/src/dashboard/assets/vendor"
    version = extract(r"uPlot \(v(.+?)\)", vendor / "uplot.min.js")
    return Component("uPlot", version, "MIT", [read(vendor / "uplot.LICENSE")])


def render(components: list[Component]) -> str:
    """Lists the components, then their texts. Texts that differ only in spacing appear once."""
    numbers: dict[tuple[str, ...], int] = {}
    entries, texts = [], []
    for component in sorted(components, key=lambda one: (one.name.lower(), one.version)):
        used = set()
        for text in component.texts:
            words = tuple(text.split())
            if words not in numbers:
                numbers[words] = len(numbers) + 1
                body = text.strip("\n")
                texts.append(f"\n======== Text {numbers[words]} ========\n\n{body}")
            used.add(numbers[words])
        references = ", ".join(map(str, sorted(used)))
        entries.append(f"{component.name} {component.version} ({component.license}): {references}")
    return "\n".join([HEADER, *entries, *texts, ""])


def main() -> None:
    crates = [component for folder in crate_folders() for component in crate_components(folder)]
    sys.stdout.buffer.write(render([*crates, standard_library(), uplot()]).encode())


if __name__ == "__main__":
    main()
