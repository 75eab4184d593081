"""Keeps similar variants of a slow test out of CI. `scripts/soak.sh slow` runs them."""

from collections.abc import Collection, Iterable

import pytest


def in_soak(variants: Iterable[str], similar: Collection[str]) -> list[object]:
    """The values for `parametrize`. Each of `similar` must take the same code path as a variant that stays in CI."""
    return [pytest.param(name, marks=[pytest.mark.slow] if name in similar else []) for name in variants]
