"""Keeps the secrets of this process out of a function's pickle, which all readers of a fleet can download.

The pickle gets the name of the variable instead, and trials get the variable through `env`. The command `bonfire`
refuses files with a secret that is missed here.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Mapping
from typing import Any

_NAME = re.compile(r"(TOKEN|_KEY|_PW|_PAT|_PASS|_DSN)$|SECRET|PASSW", re.IGNORECASE)
_LOGIN = re.compile(r"://[^/:@]*:[^/@]+@")
# A word, a number or a path may be in any text.
_ORDINARY = re.compile(r"[a-z_.]{,19}|\d+|[/.~][a-z_/.-]+|.{,7}")


def used_in(texts: Iterable[str]) -> dict[str, str]:
    """The environment variables with secrets that are in these texts."""
    joined = "\0".join(texts)
    return {
        name: value
        for name, value in sorted(os.environ.items())
        if (_NAME.search(name) or _LOGIN.search(value))
        and not name.startswith("BONFIRE_")
        and not _ORDINARY.fullmatch(value)
        and value in joined
    }


def reference(text: str, secrets: Mapping[str, str]) -> tuple[str, str] | None:
    """A persistent id for a text with secrets. It lists ordinary text and names of variables in turn."""
    names = {value: name for name, value in secrets.items() if value in text}
    if not names:
        return None
    longest_first = sorted(names, key=len, reverse=True)
    parts = re.split(f"({'|'.join(map(re.escape, longest_first))})", text)
    parts[1::2] = [names[value] for value in parts[1::2]]
    return "secret", json.dumps(parts)


def settings(names: Iterable[str], content: Mapping[str, Any]) -> dict[str, list[str]]:
    """What the spec needs so that trials get these variables."""
    entries = content.get("env", [])
    if isinstance(entries, Mapping):
        entries = [
            f"{name}={value if isinstance(value, str) else json.dumps(value)}"
            for name, value in entries.items()
        ]
    passed = {entry.split("=")[0] for entry in [*entries, *content.get("secrets", ())]}
    missing = [name for name in names if name not in passed]
    return {"env": [*entries, *missing]} if missing else {}
