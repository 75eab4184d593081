"""Prints the licences of the crates from which the binary is built: licences.py FEATURES TARGET."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
SOURCE_SUFFIXES = {".c", ".h", ".pl", ".py", ".rs", ".sh"}
INTRODUCTION = """\
bonfire is built from the standard library of Rust (MIT OR Apache-2.0) and the crates below, some of which contain C
libraries. The source of each is at https://crates.io/crates/NAME/VERSION. Their licence files follow the list. If a
crate has no such file, the standard text of its licence applies.
"""


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], check=True, stdout=subprocess.PIPE, text=True).stdout


def licence_texts(crate: Path) -> set[str]:
    """Also looks into subfolders, where the C libraries have their own licences."""
    texts = set()
    for path in crate.rglob("*"):
        is_licence = any(LICENCE_FILE.match(part) for part in path.relative_to(crate).parts)
        if is_licence and path.is_file() and path.suffix not in SOURCE_SUFFIXES:
            texts.add(path.read_text(encoding="utf-8", errors="replace").strip())
    return texts


def main(features: str, target: str) -> None:
    # The metadata also has the crates of tests and of unused features. Build dependencies count: one contains OpenSSL.
    selection = ["--package=bonfire", f"--features={features}", f"--target={target}", "--edges=normal,build"]
    used = {tuple(line.split()[:2]) for line in cargo("tree", *selection, "--prefix=none").splitlines()}
    selection = ["--manifest-path=cli/Cargo.toml", f"--features={features}", f"--filter-platform={target}"]
    metadata = json.loads(cargo("metadata", "--format-version=1", *selection))

    print(INTRODUCTION)
    users: dict[str, list[str]] = defaultdict(list)
    for crate in metadata["packages"]:
        if crate["source"] is None or (crate["name"], f"v{crate['version']}") not in used:
            continue
        name = f"{crate['name']} {crate['version']}"
        authors = f" (by {', '.join(crate['authors'])})" if crate["authors"] else ""
        print(f"{name}: {crate['license'] or 'see its licence file'}{authors}")
        for text in sorted(licence_texts(Path(crate["manifest_path"]).parent)):
            users[text].append(name)
    for text, names in users.items():
        print(f"\n{'=' * 80}\n{', '.join(names)}\n{'=' * 80}\n\n{text}")


if __name__ == "__main__":
    main(*sys.argv[1:])
