"""Follows a page of the manual as a reader would, on machines that are folders in a network of their own.

- A block `console` has commands after a prompt, `$ ` or `MACHINE$ `, and their output. Each line of that output must be
  printed, but with any numbers, tokens and names of sweeps. `…` stands for any text.
- Blocks `sh` are not run. They are for commands that need a cluster, a GPU or a container engine.
- A block after a paragraph that ends with a file's name, as in "Save this as `a.yaml`:", is written to that file.
"""

import os
import re
import signal
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from support import needs
from support.paths import BONFIRE, MODULE, ROOT
from support.waiting import wait_until

BLOCK = re.compile(r"(?:`(?P<file>[\w.]+)`:\n\n)?^```(?P<language>\w*)\n(?P<text>.*?)^```$", re.M | re.S)
PROMPT = re.compile(r"(\w*)\$ (.*)")
SERVER = re.compile(r"bonfire (coordinator --|coordinator$|worker --|serve |up\b)")
NETWORK = "ip link set lo up && mount --bind hosts /etc/hosts && echo ready && exec cat"
# The parts of an output that differ from run to run. Later commands get the real tokens and names.
VARYING = re.compile(
    r"(?P<token>\b[0-9a-f]{4}…)|(?P<name>\b[a-z]+-[a-z]\d[a-z]\b)|(?P<any>…)"
    r"|(?P<amount>[\d.]+ (?:m \d+ )?(?:s|[KMG]iB)\b)|(?P<trials>\(all \d+ trials ended\)|trials(?=, ))"
    r"|(?P<number>\d+(?:\.\d+)?(?:e-?\d+)?)|(?P<state>\b(?:completed|pruned)\b(?=  ))|(?P<blank> +)|."
)
PATTERNS = {"token": r"([0-9a-f.]+)", "name": r"([a-z]+-\w+)", "any": ".*", "number": r"-?[\d.]+(?:e-?\d+)?"}
PATTERNS |= {"amount": r"[\d.]+ \w+(?: \d+ s)?", "trials": r"(?:\(.* ended\)|trials?)"}
PATTERNS |= {"state": "(?:completed|pruned)", "blank": " +"}


@dataclass
class Command:
    machine: str
    line: str
    shown: list[str] = field(default_factory=list)


def commands(text):
    """Those of a block `console`."""
    found = []
    for line in text.replace("\\\n", "").splitlines():
        if prompt := PROMPT.fullmatch(line):
            found.append(Command(prompt[1], prompt[2]))
        elif line.strip():
            found[-1].shown.append(line.strip())
    return found


def match_output(shown, printed):
    """The real tokens and names by those on the page, or None if a line was not printed."""
    names = {}
    for line in shown:
        parts = list(VARYING.finditer(line))
        pattern = "".join(PATTERNS.get(part.lastgroup) or re.escape(part[0]) for part in parts)
        if not (found := re.search(rf"^ *{pattern} *$", printed, re.M)):
            return None
        names |= zip([part[0] for part in parts if part.lastgroup in ("token", "name")], found.groups(), strict=True)
    return names


class Reader:
    """Types the commands of a page. A prompt without a machine is `home`."""

    def __init__(self, folder, enter, environment, running):
        self.folder, self.enter, self.environment, self.running = folder, enter, environment, running
        self.home, self.steps, self.names, self.settings = "laptop", [], {}, {}
        self.seconds_max = 300
        self.servers = {}
        """The newest process that stays, such as a coordinator, by machine."""

    def open(self, page, changes=None):
        """Turns to a page. `changes` replaces texts in it, to make its searches short."""
        text = (ROOT / page).read_text()
        for old, new in (changes or {}).items():
            assert old in text, f"{page} lacks {old!r}"
            text = text.replace(old, new)
        self.blocks = list(BLOCK.finditer(text))
        for block in self.blocks:
            if block["language"] == "console":
                self.steps += commands(block["text"])
            elif block["file"]:
                self.steps.append(block)

    def block(self, language):
        return next(block["text"] for block in self.blocks if block["language"] == language)

    def path(self, name="", machine=""):
        folder = self.folder / (machine or self.home)
        folder.mkdir(exist_ok=True)
        return folder / name

    def follow(self, until=None):
        """Does what the page says, up to the command that contains `until`. Returns what the last one has printed."""
        printed = ""
        while self.steps and not (until and until in getattr(self.steps[0], "line", "")):
            if isinstance(self.steps[0], Command):
                printed = self.finish(self.begin())
            else:
                block = self.steps.pop(0)
                self.path(block["file"]).write_text(block["text"])
        assert bool(self.steps) == bool(until), f"the page has no command with {until!r}"
        return printed

    def begin(self):
        """Starts the next command of the page."""
        command = self.steps.pop(0)
        process = self.start(command.line, command.machine)
        process.command = command
        return process

    def finish(self, process, code=0):
        """Waits for the end of a command, or until a server has printed its lines, and compares the output."""
        command, printed = process.command, process.log.read_text
        shown = [line for line in command.shown if line != "^C"]
        if SERVER.search(command.line):
            wait_until(lambda: match_output(shown, printed()) is not None, 60, process=process, details=printed)
            self.servers[command.machine or self.home] = process
        else:
            assert process.wait(self.seconds_max) == code, f"{command.line}\n{printed()}"
        missing = [line for line in shown if match_output([line], printed()) is None]
        assert not missing, f"{command.line} did not print {missing}\n{printed()}"
        self.names |= match_output(shown, printed())
        return printed()

    def start(self, line, machine=""):
        """Starts a line for the shell. Its output goes to the file `log` of the process."""
        machine = machine or self.home
        for shown, real in self.names.items():
            line = line.replace(shown, real)
        # Each line has a shell of its own, which repeats the earlier settings.
        settings = self.settings.setdefault(machine, [f"hostname {machine}"])
        script = "\n".join([*settings, line])
        if line.startswith(("export ", "unset ", "cd ")):
            settings.append(line)
        command = [*self.enter, "unshare", "--uts", f"--wd={self.path(machine=machine)}", "bash", "-euo", "pipefail"]
        log = self.folder / f"{len(list(self.folder.glob('*.log'))):03}.log"
        with log.open("w") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = subprocess.Popen(
                [*command, "-c", script],
                env=self.environment,
                start_new_session=True,
                preexec_fn=hear_ctrl_c,
                **streams,
            )
        self.running.callback(kill, process)
        process.log = log
        return process

    def run(self, line, machine=""):
        """What a line prints that is not on the page."""
        process = self.start(line, machine)
        assert process.wait(self.seconds_max) == 0, process.log.read_text()
        return process.log.read_text()


def hear_ctrl_c():
    """A background job of a script ignores SIGINT, and so would its commands."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def kill(process):
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()


@contextmanager
def reading(folder, python, binary=BONFIRE):
    """A reader for whom `bonfire` is this binary, and `python3` that in the folder `python`."""
    needs.mounts()
    (folder / "hosts").write_text("127.0.0.1 localhost laptop first second third\n")
    (folder / "bin").mkdir()
    (folder / "bin/bonfire").symlink_to(Path(binary).resolve())
    environment = {name: value for name, value in os.environ.items() if not re.match("BONFIRE_|(?i:.*_proxy)", name)}
    environment["PATH"] = f"{folder / 'bin'}:{python}:{os.environ['PATH']}:/usr/sbin"
    environment["PYTHONPATH"] = str(MODULE)
    unshare = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-c", NETWORK]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(unshare, cwd=folder, env=environment, **pipes) as network, ExitStack() as running:
        if network.stdout.readline() != b"ready\n":
            pytest.skip("needs user namespaces and the program ip")
        enter = ["nsenter", f"--target={network.pid}", "--user", "--preserve-credentials", "--net", "--mount"]
        yield Reader(folder, enter, environment, running)
