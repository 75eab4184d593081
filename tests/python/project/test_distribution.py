"""The packages of scripts/package.sh, made from the binary of the tests. BONFIRE_DIST names finished ones."""

import json
import os
import re
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from jupyter_client import KernelManager

from support.fleet import fleet
from support.paths import BONFIRE, ROOT

SCRIPT = ROOT / "scripts" / "package.sh"


def run(*command, cwd=None) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def dist(tmp_path_factory) -> Path:
    if "BONFIRE_DIST" in os.environ:
        return Path(os.environ["BONFIRE_DIST"]).resolve()
    folder = tmp_path_factory.mktemp("dist")
    (folder / f"bonfire_train-0.0.1-py3-none-linux_{os.uname().machine}.whl").write_text("of an earlier build")
    run(SCRIPT, BONFIRE, folder)
    return folder


def install(dist, folder) -> Path:
    (wheel,) = dist.glob("bonfire_train-*.whl")
    run(sys.executable, "-m", "venv", folder / "env")
    scripts = folder / "env" / "bin"
    run(scripts / "pip", "install", "--no-index", wheel)
    return scripts


@pytest.mark.slow
def test_the_wheel_runs_the_main_example(dist, tmp_path):
    scripts = install(dist, tmp_path)
    run(scripts / "bonfire", "init", "--example", "digits", cwd=tmp_path)
    sweep = json.loads(run(scripts / "bonfire", "run", "digits.yaml", "-o", "json", cwd=tmp_path))
    assert sweep["state"] == "completed"
    assert sweep["best"]["value"] > 0.95
    module = run(scripts / "python", "-I", "-c", "import bonfire; print(bonfire.log.__code__.co_filename)")
    assert module.startswith(str(tmp_path / "env"))


class Kernel:
    """A Jupyter kernel of the Python in `scripts`."""

    def __init__(self, scripts, folder):
        self.manager = KernelManager(transport="ipc", ip=str(folder / "k"))
        self.manager.kernel_spec.argv[0] = str(scripts / "python")
        self.manager.start_kernel(cwd=folder, env={"PATH": os.defpath, "HOME": str(folder)})
        self.client = self.manager.client()
        self.client.start_channels()
        self.client.wait_for_ready(120)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.client.stop_channels()
        self.manager.shutdown_kernel(now=True)

    def outputs(self, code):
        request = self.client.execute(code, stop_on_error=False)
        while True:
            message = self.client.get_iopub_msg(timeout=300)
            if message["parent_header"].get("msg_id") == request:
                if message["content"].get("execution_state") == "idle":
                    return
                yield message["content"]

    def run(self, code):
        """The forms of the cell's value."""
        outputs = list(self.outputs(code))
        assert not [output["traceback"] for output in outputs if "ename" in output]
        return next((o["data"] for o in outputs if "data" in o and "execution_count" in o), None)

    def value(self, code):
        return json.loads(self.run(f"import json; json.dumps({code})")["text/plain"][1:-1])

    def run_until(self, code, trials):
        """Returns the further outputs when the progress bar has so many trials and a best value."""
        outputs = self.outputs(code)
        for output in outputs:
            assert "ename" not in output, output["evalue"]
            bar = re.match(r'<progress value="(\d+)".* best value', output.get("data", {}).get("text/html", ""))
            if bar and int(bar[1]) >= trials:
                return outputs
        raise AssertionError(f"the cell has ended before {trials} trials")


# A trial begins only when it can remove a file from a folder, so the sweep cannot end before it is interrupted.
# A trial that listed the tickets would make them its data, and `tune` refuses to go on with other data.
TAKE_TICKET = """
    import contextlib, itertools, time
    for ticket in itertools.cycle(range(200)):
        if bonfire.resume or bonfire.should_stop():
            break
        with contextlib.suppress(FileNotFoundError):
            Path({!r}, str(ticket)).unlink()
            break
        time.sleep(0.001)
"""


@pytest.mark.slow
def test_the_notebook_survives_an_interrupt_and_a_kill_and_runs_on_a_fleet(dist, tmp_path, monkeypatch):
    scripts = install(dist, tmp_path)
    missing = "import bonfire; bonfire.tune(lambda x: x, {'x': [1]}, goal='minimize')"
    done = subprocess.run([scripts / "python", "-I", "-c", missing], cwd=tmp_path, capture_output=True, text=True)
    assert "pip install cloudpickle" in done.stderr
    (packages,) = scripts.parent.glob("lib/*/site-packages")
    (packages / "of_the_tests.pth").write_text(sysconfig.get_path("purelib"))
    notebook = json.loads((SCRIPT.parents[1] / "examples/notebook/digits.ipynb").read_text())
    cells = {cell["id"]: "".join(cell["source"]) for cell in notebook["cells"]}
    tickets = tmp_path / "tickets"
    tickets.mkdir()
    cells["function"] = cells["function"].replace("    done = 0", TAKE_TICKET.format(str(tickets)) + "    done = 0")

    def let_start(trials):
        for number in trials:
            (tickets / str(number)).touch()

    ended = "{t['trial']: [t['value'], t['attempts']] for t in bonfire.load().trials if t['state'] == 'completed'}"

    with Kernel(scripts, tmp_path) as kernel:
        kernel.run(cells["function"])
        assert kernel.value("bonfire.__file__").startswith(str(packages))
        let_start(range(6))
        rest = kernel.run_until(cells["tune"], 2)
        kernel.manager.interrupt_kernel()
        assert [output["ename"] for output in rest if "ename" in output] == ["KeyboardInterrupt"]
        name, state = kernel.value("[(s := bonfire.load()).name, s.state]")
        assert state == "paused"
        let_start(range(6, 14))
        kernel.run_until(cells["tune"], 7)
        kernel.manager.signal_kernel(signal.SIGKILL)
    let_start(range(14, 200))
    with Kernel(scripts, tmp_path) as kernel:
        kernel.run(cells["function"])
        before = kernel.value(ended)
        assert f"{name}: completed, 24 trials" in kernel.run(cells["tune"])["text/html"]
        assert before and before.items() <= kernel.value(ended).items()
        assert kernel.value("sweep.best['value']") > 0.95
        assert "<table" in kernel.run(cells["curves"])["text/html"]
        for kind in ("history", "curves", "importance"):
            assert name in kernel.run(cells[f"plot-{kind}"])["image/svg+xml"]
        assert kernel.run(cells["model"])["text/plain"] == "True"

        monkeypatch.setenv("PATH", str(scripts), prepend=os.pathsep)
        with fleet(tmp_path / "fleet", "--workers", "2") as running:
            kernel.run(f"coordinator, token_file = {running.url!r}, {str(running.data / 'token')!r}")
            page = kernel.run(cells["fleet"])["text/html"]
            assert f'href="{running.url}/sweeps/{kernel.value("sweep.name")}"' in page and running.token not in page
            assert kernel.value("[sweep.state, len({t['worker'] for t in sweep.trials})]") == ["completed", 2]


@pytest.mark.slow
def test_the_archive_has_the_binary_completions_and_licences(dist, tmp_path):
    (archive,) = dist.glob("bonfire-*-linux-*.tar.gz")
    run("tar", "--extract", "--strip-components=1", "--file", archive, cwd=tmp_path)
    assert run(tmp_path / "bonfire", "--version") == run(BONFIRE, "--version")
    completion = run("bash", "-c", "source completions/bonfire.bash && complete -p bonfire", cwd=tmp_path)
    assert "_bonfire" in completion

    licences = (tmp_path / "licences" / "DEPENDENCIES.txt").read_text()
    crates = {line.split(" ")[0] for line in licences.split("=" * 80)[0].splitlines()}
    assert {"burn", "cudarc", "wgpu", "rdkafka", "openssl-src"} <= crates
    assert not {"proptest", "tch", "bonfire-engine"} & crates
    assert "librdkafka - Apache Kafka C driver library" in licences


def test_the_checksums_cover_both(dist):
    (sums,) = dist.glob("bonfire-*-linux-*.sha256")
    assert run("sha256sum", "--check", sums, cwd=dist).count(": OK") == 2


def test_a_file_that_is_no_binary_is_refused(tmp_path):
    done = subprocess.run([SCRIPT, __file__, tmp_path / "dist"], capture_output=True, text=True)
    assert (done.returncode, "is no program" in done.stderr) == (1, True)
    assert not (tmp_path / "dist").exists()
