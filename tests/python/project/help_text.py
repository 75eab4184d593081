"""The parts of what `--help` prints."""

import re

SECTION = re.compile(r"^([A-Z][\w ,]+):\n((?:  .*\n)+)", re.M)
ENTRY = re.compile(r"^ {2,6}(\S.*?)(?:  +(.*))?$", re.M)


def commands_of(sections):
    """The commands below all headings that list any."""
    others = {"Arguments", "Example", "Examples"}
    names = [name for title, entries in sections.items() if title not in others for name, _ in entries]
    return [name for name in names if re.fullmatch("[a-z][a-z-]*", name) and name != "help"]
