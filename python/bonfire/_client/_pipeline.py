"""What `run` returns for a file with several specs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ._connection import Connection
from ._progress import Progress
from ._results import Sweep
from ._running import Document, Run


class Pipeline(Mapping[str, Sweep]):
    """The steps of a pipeline by their names in its file: `bonfire.run("pipeline.yaml")["tune"].best`."""

    def __init__(
        self, connection: Connection, sweeps: list[str], run: Run | None = None
    ) -> None:
        self._connection, self._run = connection, run
        self._sweeps = {_step_of(sweep): sweep for sweep in sweeps}
        self._ended: dict[str, Sweep] = {}

    @property
    def steps(self) -> list[Sweep]:
        """All steps, each after its predecessors. After `wait=False`, they are read anew each time."""
        return list(self.values())

    def wait(self, quiet: bool = False) -> Pipeline:
        """Wait until all steps have completed, and return the pipeline. An interrupt only ends the waiting.

        Raises `TrialError` if a step has failed, and RuntimeError if a step cannot complete.

        Args:
            quiet: Show only warnings, and no progress.
        """
        if self._run:
            progress = Progress(quiet)
            self._finish(self._run.wait(progress), progress)
        return self

    def cancel(self) -> None:
        """End all steps for good. The results and checkpoints so far stay."""
        last = list(self._sweeps.values())[-1]
        self._connection.read("sweep", "cancel", "--pipeline", last)

    def __getitem__(self, step: str) -> Sweep:
        if step in self._ended:
            return self._ended[step]
        document = self._connection.read("sweep", "show", self._sweeps[step])
        return Sweep(self._connection, document, {})

    def __iter__(self) -> Iterator[str]:
        return iter(self._sweeps)

    def __len__(self) -> int:
        return len(self._sweeps)

    def __repr__(self) -> str:
        return "\n".join(step._title() for step in self.values())

    def _finish(self, result: Document, progress: Progress) -> Pipeline:
        """Takes the result of the command. Raises an error unless all steps have completed."""
        steps = [Sweep(self._connection, step, {}) for step in result["steps"]]
        self._sweeps = {_step_of(step.name): step.name for step in steps}
        self._ended = dict(zip(self._sweeps, steps))
        if result["completed"]:
            self._run = None
            return self

        # The other steps may only be waiting for a step that has failed.
        unfinished = [step for step in steps if step.state != "completed"]
        failed = [step for step in unfinished if step.state == "failed"]
        (failed or unfinished)[0]._report(progress)
        return self


def pipeline_of(run: Run, result: Document | None) -> Pipeline:
    """result: that of the command; None if the pipeline is running."""
    if result is None:
        return Pipeline(run.connection, run.steps, run)
    return Pipeline(run.connection, [])._finish(result, run.progress)


def _step_of(sweep: str) -> str:
    """The name of a sweep is that of its spec, and a suffix."""
    return sweep.rsplit("-", 1)[0]
