#!/usr/bin/env python3
"""Records the exported Rust API of a release in tests/compat/rust_api/released.rs.in.

Run this once per release, and never to make a failing check pass. In a checkout of the release:

    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Zunstable-options --output-format=json --document-hidden-items' \\
        cargo doc --workspace --exclude sterna --exclude sterna-test-support --lib --no-deps
    scripts/rust_api/record.py COMMIT target/doc/*.json
"""

import argparse
from pathlib import Path

from checks import CrateChecks
from exports import Crate, Workspace

OUTPUT = Path(__file__).resolve().parents[2] / "tests/compat/rust_api/released.rs.in"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("commit", help="the released commit")
    parser.add_argument("files", nargs="+", type=Path, help="rustdoc JSON of all library crates")
    arguments = parser.parse_args()
    workspace = Workspace([Crate(file) for file in sorted(arguments.files)])
    lines = [f"// Generated from {arguments.commit} by scripts/rust_api/record.py. Do not edit."]
    lines += [f"use {export.paths[0]};" for export in workspace.short_names]
    for crate in workspace.crates:
        checks = CrateChecks(workspace, crate).lines
        lines += ["", f"mod {crate.name}_api {{", "use super::*;", *checks, "}"]
    OUTPUT.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
