"""A real terminal, in a server of tmux of its own."""

import shlex
import subprocess
import tempfile
from contextlib import contextmanager

from support import needs
from support.waiting import wait_until


class Terminal:
    def __init__(self, folder):
        self.words = [needs.program("tmux"), "-u", "-f", "/dev/null", "-S", f"{folder}/socket"]

    def tmux(self, *words):
        return subprocess.run([*self.words, *map(str, words)], check=True, capture_output=True, text=True).stdout

    def screen(self):
        return self.tmux("capture-pane", "-p")

    def press(self, *keys):
        self.tmux("send-keys", *keys)

    def wait_for(self, text):
        """Returns the screen that has the text."""
        return wait_until(lambda: text in (screen := self.screen()) and screen, 120, details=self.screen)


@contextmanager
def terminal(command, columns=120, rows=40, before=":"):
    """Runs a command in an empty folder, and then prints `exit code N`. `before`: a line for the shell."""
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryDirectory() as empty:
        opened = Terminal(folder)
        script = f"{before}; {shlex.join(command)}; echo exit code $?; exec cat"
        opened.tmux("new-session", "-d", "-c", empty, "-x", columns, "-y", rows, "sh", "-c", script)
        try:
            yield opened
        finally:
            opened.tmux("kill-server")
