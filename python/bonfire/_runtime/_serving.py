"""Answers the requests of `bonfire serve` with a script's own model."""

from __future__ import annotations

import json
import os
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ._names import exported
from ._reporting import plain


@exported
def serve(
    predict: Callable[[list[dict[str, Any]]], Any],
    *,
    columns: Mapping[str, str],
    classes: Sequence[Any] = (),
) -> None:
    """Answer requests from `bonfire serve` until it ends.

    Args:
        predict: Gets rows as dictionaries. Gives a number for each row, or the probability of each class.
        columns: For each column, whether it is "number" or "text".
        classes: The names of the classes, for a classifier.
    """
    answers = os.fdopen(os.dup(1), "w", encoding="utf-8")
    # stdout carries the answers, so the script's own output goes to stderr.
    os.dup2(2, 1)

    def say(document: dict[str, Any]) -> None:
        # NaN is not valid JSON: it becomes an error of the request.
        answers.write(json.dumps(document, default=plain, allow_nan=False) + "\n")
        answers.flush()

    say({"columns": dict(columns), "classes": [str(name) for name in classes]})
    for line in sys.stdin:
        try:
            found = predict(json.loads(line)["rows"])
            say(
                {"answers": found.tolist() if hasattr(found, "tolist") else list(found)}
            )
        except Exception as error:  # noqa: BLE001, the next request may be fine
            traceback.print_exc()
            say({"error": f"{type(error).__name__}: {error}"})
