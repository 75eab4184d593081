"""Stops built-in models at a known step, so that a kill or a signal cannot come after the end of their training."""

from pathlib import Path


class Hold:
    """Applies to the workers that have `variables`. Their trials still obey orders to save or end."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.variables = {"BONFIRE_HOLD": str(folder)}
        self.step = 0

    def at(self, step: int) -> None:
        """No trial trains beyond this step. While features are computed, each stored piece is a step."""
        self.step = step
        (self.folder / f"held-{step}").unlink(missing_ok=True)
        # An executor that reads a half-written file would train on.
        (self.folder / "step.new").write_text(str(step))
        (self.folder / "step.new").replace(self.folder / "step")

    def is_reached(self) -> bool:
        return (self.folder / f"held-{self.step}").exists()

    def release(self) -> None:
        (self.folder / "step").unlink()
