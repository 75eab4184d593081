"""Lets MkDocs build pages that are written to be read as plain files.

Each file or folder outside `docs` that a link leads to becomes a page below `repository`, so the site is complete
wherever the repository is hosted.
"""

import os
import re
import subprocess
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# Code is matched first, so that a call such as `layers[0](x)` stays as it is. A URL has a colon, and does not match.
CODE_OR_LINK = re.compile(r"(`+).*?\1|\]\((?P<path>[^():#\s]+)(?=[#)])", re.DOTALL)
NOT_IN_SEARCH = "---\nsearch: { exclude: true }\n---\n"
# Most searches come from users, so the pages for contributors rank below the users' pages.
LOW_IN_SEARCH = "---\nsearch: { boost: 0.01 }\n---\n"


def on_config(config: MkDocsConfig) -> None:
    config.nav = [{"Contents": "README.md"}]
    for section in (DOCS / "README.md").read_text().split("\n## ")[1:]:
        links = re.findall(r"(?m)^- \[(.*?)\]\((.*?)\)", section)
        pages = [{title: page_of((DOCS / path).resolve())} for title, path in links]
        config.nav.append({section.splitlines()[0]: pages})


def on_files(files: Files, config: MkDocsConfig) -> None:
    sources = [DOCS / file.src_uri for file in files.documentation_pages()]
    for source in sources:  # the list grows by the targets of links
        text, targets = rewrite_links(markdown_of(source), source)
        if source.suffix == ".md" and (not is_in_manual(source) or source.is_relative_to(DOCS / "contributing")):
            text = LOW_IN_SEARCH + text
        if file := files.get_file_from_path(page_of(source)):
            file.content_string = text
        else:
            files.append(File.generated(config, page_of(source), content=text))
        # MkDocs reports a target that does not exist, and copies the images in `docs`.
        sources += [one for one in sorted(targets - set(sources)) if one.exists() and not is_in_manual(one)]


def is_in_manual(source: Path) -> bool:
    return source.is_relative_to(DOCS) and source.is_file()


def page_of(source: Path) -> str:
    if is_in_manual(source):
        return str(source.relative_to(DOCS))
    # Also after `README.md`, which would otherwise get the address of its folder.
    return f"repository/{source.relative_to(ROOT)}.md"


def markdown_of(source: Path) -> str:
    if source.suffix == ".md":
        return source.read_text()
    heading = f"{NOT_IN_SEARCH}# {source.relative_to(ROOT)}\n\n"
    if source.is_file() and b"\0" in source.read_bytes():
        return f"{heading}This binary file is only in the repository.\n"
    if source.is_file():
        return f"{heading}``````{source.suffix[1:]}\n{source.read_text()}\n``````\n"
    # A folder may also have builds, datasets and tokens, which must stay out of the site.
    names = subprocess.run(["git", "ls-files"], cwd=source, text=True, stdout=subprocess.PIPE).stdout.splitlines()
    return heading + "".join(f"- [`{name}`]({name})\n" for name in names if not name.startswith("."))


def rewrite_links(text: str, source: Path) -> tuple[str, set[Path]]:
    """Returns the text with links to pages, and the files and folders that these pages show."""
    folder, targets = source if source.is_dir() else source.parent, set()

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        targets.add(target := (folder / match["path"]).resolve())
        return "](" + os.path.relpath(page_of(target), Path(page_of(source)).parent)

    return CODE_OR_LINK.sub(rewrite, text), targets
