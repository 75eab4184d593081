"""The parts of what `--help` prints."""

import re

SECTION = re.compile(r"^([A-Z]\w+):\n((?:  .*\n)+)", re.M)
ENTRY = re.compile(r"^ {2,6}(\S.*?)(?:  +(.*))?$", re.M)
