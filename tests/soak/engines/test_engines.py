"""Trials with Podman or Docker, while things go wrong around them; see `scripts/soak.sh engines`."""

import json
import os
import re
import shutil
import signal
import subprocess
import tarfile
from pathlib import Path

import pytest

from support.engines import NAME, image_with_tools, open_engine
from support.fleet import Fleet
from support.images import add, digest, image, push, registry  # noqa: F401
from support.paths import BONFIRE
from support.waiting import wait_until

# A shell starts it. It begins to save at SIGTERM, and needs the file `go` to finish.
SAVES = """
[ -z "$BONFIRE_RESUME" ] || { echo "from $(cat $BONFIRE_RESUME)"; exit; }
trap 'stop=yes' TERM
echo training
until [ -n "$stop" ]; do sleep 0.1; done
echo saving
until [ -e "$SHARED/go" ]; do sleep 0.1; done
echo weights >saved
echo '{"epoch": 1, "checkpoint": "saved"}' >>"$BONFIRE_METRICS"
"""
# Its processes lack the variables by which a worker knows those of programs.
STUBBORN = "trap '' TERM; echo training; env -i setsid /bin/sleep 987 & env -i /bin/sleep 987"


@pytest.fixture(scope="module")
def engine():
    with open_engine() as opened:
        opened.image = opened.load(*image_with_tools("one"))
        yield opened


class Site:
    """A coordinator, and workers that are processes of their own."""

    def __init__(self, engine, folder):
        self.engine, self.folder, self.processes = engine, folder, []
        self.shared, self.project = folder / "shared", folder / "project"
        self.shared.mkdir()
        self.project.mkdir()
        self.spawn("coordinator", [BONFIRE, "coordinator", "--data", folder / "fleet", "--port", "0"])
        wait_until((folder / "fleet/address").exists)
        self.fleet = Fleet(folder / "fleet")
        self.login = {"BONFIRE_COORDINATOR": self.fleet.url.removeprefix("http://"), "BONFIRE_TOKEN": self.fleet.token}

    def spawn(self, name, command, **variables):
        with (self.folder / f"{name}.log").open("a") as log:
            variables = os.environ | self.engine.variables | variables
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log, env=variables))
        return self.processes[-1]

    def worker(self, name="first", **variables):
        command = [BONFIRE, "worker", "--data", self.folder / name, "--name", name, "--slots=1", "--gpus=none"]
        process = self.spawn(name, [*command, f"--labels=at={name}"], **self.login, **variables)
        wait_until(lambda: name in self.fleet.run("fleet", "list"), process=process)
        return process

    def spec(self, script, **keys):
        (self.project / "train.sh").write_text(script)
        spec = {"kind": "sweep", "version": 1, "name": "boxed", "command": ["sh", "-c", "sh train.sh; echo finished"]}
        spec |= {"image": self.engine.image, "env": {"SHARED": str(self.shared)}, **keys}
        (self.project / "spec.yaml").write_text(json.dumps(spec))
        return str(self.project / "spec.yaml")

    def start(self, script, **keys):
        sweep = self.fleet.run("sweep", "submit", self.spec(script, **keys)).strip()
        wait_until(lambda: json.loads(self.fleet.run("sweep", "show", sweep, "-o", "json"))["trials"])
        self.wait_for_log("training")
        return sweep

    def run(self, script, **keys):
        """The output of `bonfire run`, and the log."""
        command = [BONFIRE, "run", self.spec(script, **{"command": ["sh", "train.sh"], **keys})]
        done = subprocess.run(command, capture_output=True, text=True, env=os.environ | self.login)
        return done.stdout + done.stderr, self.log()

    def trial(self, name="last"):
        return json.loads(self.fleet.run("trial", "show", name, "-o", "json"))

    def log(self):
        return self.fleet.run("trial", "logs", "last")

    def wait_for_log(self, text):
        wait_until(lambda: f"] {text}" in self.log(), 120, details=self.log)

    def first_end(self):
        def find():
            return next((one.get("end") for one in self.trial()["attempt_history"]), None)

        return wait_until(find, 120, details=self.log)

    def wait_until_clean(self):
        wait_until(lambda: not self.engine.containers() and not sleepers(), 120, details=self.engine.containers)


def sleepers():
    def is_sleeper(process):
        try:
            return (process / "cmdline").read_bytes() == b"/bin/sleep\x00987\x00"
        except OSError:
            return False

    return list(filter(is_sleeper, Path("/proc").glob("[0-9]*")))


def executors(worker):
    lists = Path(f"/proc/{worker.pid}/task").glob("*/children")
    children = [int(pid) for path in lists for pid in path.read_text().split()]
    return [pid for pid in children if b"executor" in Path(f"/proc/{pid}/cmdline").read_bytes()]


@pytest.fixture
def site(engine, tmp_path):
    opened = Site(engine, tmp_path)
    try:
        yield opened
    finally:
        for process in opened.processes:
            process.kill()
            process.wait()
        engine.remove_all()


def only_docker():
    if NAME != "docker":
        pytest.skip("Podman has no daemon")


@pytest.mark.parametrize("cause", ["pause", "stop", "signal", "shutdown"])
def test_a_program_behind_a_shell_may_save_and_then_continues(site, engine, cause):
    worker = site.worker()
    sweep = site.start(SAVES)
    if cause == "pause":
        site.fleet.run("sweep", "pause", sweep)
    elif cause == "stop":
        site.spawn("stop", [NAME, "stop", *engine.containers()])
    elif cause == "signal":
        engine.run("kill", "--signal=TERM", *engine.containers())
    else:
        for pid in [*executors(worker), worker.pid]:
            os.kill(pid, signal.SIGTERM)
    site.wait_for_log("saving")
    (site.shared / "go").touch()
    assert "yielded" in site.first_end()
    if cause == "pause":
        site.fleet.run("sweep", "resume", sweep)
    elif cause == "shutdown":
        site.worker("second")
    site.wait_for_log("from weights")
    site.wait_until_clean()


def test_a_first_checkpoint_that_is_saved_at_the_signal_counts(site):
    site.worker()
    script = "[ ! -e last ] || { read w <last; echo $w; exit; }; trap 'echo weights >last; exit' TERM; echo training"
    site.start(f"{script}; while :; do sleep 0.1; done", checkpoint={"files": "last"})
    site.engine.run("stop", *site.engine.containers())
    site.wait_for_log("weights")


def test_files_that_would_be_deleted_with_the_container_are_kept(site, engine):
    def artifacts():
        return sorted(one["name"] for one in site.trial().get("artifacts", []))

    other = site.folder / "other"
    other.mkdir()
    site.worker(BONFIRE_CONTAINER_OPTIONS=f"--volume={other}:/elsewhere")
    files = "a $SHARED/b /elsewhere ~/.cache/c /tmp/tmpx7_a /tmp/torchinductor_root/d /var/cache/e /usr/local/lib/f"
    output, _ = site.run(f"for f in {files}; do mkdir -p $f; echo 1 >$f/new; done")
    assert "completed" in output and artifacts() == ["a/new"]

    boxed = engine.load(*image_with_tools("two", Volumes={"/volume": {}}))
    folders = ["/app", "/tmp", "/tmp/results", "/usr/src/app", "/var/output", "/volume"]
    script = f"echo 1 >~/best.pt; for f in {' '.join(folders)}; do mkdir -p $f; echo $f >$f/model.pt; done; exit 1"
    site.run(script, image=boxed)
    assert artifacts() == ["home/best.pt", *(f"home/container{folder}/model.pt" for folder in folders)]
    site.fleet.run("trial", "artifact", "get", "last", "home/container/app/model.pt", str(site.folder / "got"))
    assert (site.folder / "got").read_text() == "/app\n"


def test_a_mount_that_hides_files_of_the_image_is_named(site, engine):
    site.worker()
    (site.shared / "weights").write_text("of the machine")
    boxed = engine.load(*image_with_tools("two", files={f"{site.shared}/weights"[1:]: b"of the image"}))
    output, _ = site.run("cat $SHARED/weights")
    assert "completed" in output and "instead of" not in output
    output, log = site.run("cat $SHARED/weights", image=boxed)
    assert f"this worker's {site.shared} instead of the image's" in " ".join(output.split())
    assert "of the machine" in log
    site.wait_until_clean()


def test_a_program_gets_no_second_signal_if_all_processes_of_its_container_had_one(site, engine):
    site.worker()
    site.start(f"echo $PPID $$ >$SHARED/pids\n{SAVES}".replace("stop=yes", "stop=yes; echo signal"))
    engine.run("kill", "--signal=TERM", *engine.containers())
    site.wait_for_log("its container is being stopped")
    for pid in (site.shared / "pids").read_text().split():
        os.kill(int(pid), signal.SIGTERM)
    site.wait_for_log("saving")
    (site.shared / "go").touch()
    site.wait_for_log("from weights")
    assert site.log().count("] signal") == 1, site.log()


@pytest.mark.parametrize("rank", [0, 1])
def test_all_ranks_start_again_if_the_container_of_one_is_stopped(site, engine, rank):
    site.worker()
    site.worker("second")
    script = """
[ ! -e $SHARED/go ] || { echo again; exit; }
trap 'exit 0' TERM
echo $BONFIRE_METRICS >$SHARED/rank-$RANK
until [ -s $SHARED/rank-0 ] && [ -s $SHARED/rank-1 ]; do sleep 0.1; done
echo training
while :; do sleep 0.1; done
"""
    site.start(script, command=["sh", "train.sh"], resources={"workers": 2})
    (site.shared / "go").touch()
    attempt = Path((site.shared / f"rank-{rank}").read_text()).parent.name
    engine.run("stop", *(name for name in engine.containers() if name.endswith(attempt)))
    wait_until(lambda: site.trial()["state"] in ("completed", "failed"), 120, details=site.log)
    assert site.log().count("] again") == 2, site.log()
    site.wait_until_clean()


@pytest.mark.parametrize("victim", ["container", "executor", "worker", "everything", "trial", "paused container"])
def test_nothing_is_left_after_a_kill(site, engine, victim):
    worker = site.worker()
    sweep = site.start(STUBBORN)
    (name,) = engine.containers()
    if victim == "container":
        engine.run("kill", name)
    elif victim == "paused container":
        engine.run("pause", name)
    pids = {"executor": executors(worker), "worker": [worker.pid], "everything": [*executors(worker), worker.pid]}
    for pid in pids.get(victim, []):
        os.kill(pid, signal.SIGKILL)
    if victim in ("container", "executor"):
        assert "lost" in site.first_end()
    site.fleet.run("sweep", "cancel", sweep)
    site.wait_until_clean()


def test_a_worker_removes_its_leftovers_and_no_others(site, engine):
    first = site.worker()
    sweep = site.start(STUBBORN)
    (name,) = engine.containers()
    label = engine.run("inspect", '--format={{index .Config.Labels "bonfire.worker"}}', name)
    site.worker("second")
    site.start(STUBBORN, resources={"labels": {"at": "second"}})
    (kept,) = set(engine.containers()) - {name}
    site.fleet.run("sweep", "cancel", sweep)
    first.kill()
    first.wait()
    # As if the worker had died between the engine's two steps.
    options = [f"--name=bonfire-{label}-9-9-9", f"--label=bonfire.worker={label}", "--network=none"]
    engine.run("create", *options, engine.image.split("@")[1], "sh")
    site.worker()
    wait_until(lambda: engine.containers() == [kept], 120, details=engine.containers)


def test_the_reason_of_a_failure_is_that_of_the_program(site, engine):
    site.worker()
    for script, reason in [
        ("echo why; exit 143", "exit code 143: why"),
        ("kill -s SEGV $$", "killed by SIGSEGV"),
        ("kill 0", "killed by SIGTERM"),
    ]:
        site.run(script)
        assert reason in site.trial()["reason"]
    site.run("dd if=/dev/zero of=/dev/null bs=300M count=200; echo finished", resources={"memory": "100MiB"})
    assert "out of memory" in site.trial()["reason"]
    empty = tarfile.RECORDSIZE * b"\0"
    config = json.loads(image("one")[1]) | {"rootfs": {"type": "layers", "diff_ids": [digest(empty)]}}
    site.run("", image=engine.load(empty, json.dumps(config).encode()))
    assert "the image needs /bin/sh" in site.trial()["reason"]
    site.wait_until_clean()


def test_a_checkpoint_that_is_cut_at_the_memory_limit_does_not_count(site):
    only_docker()
    site.worker()
    script = """
echo '{"epoch": 1, "loss": 1}' >>"$BONFIRE_METRICS"
{ echo half; dd if=/dev/zero of=/dev/null bs=SIZE count=1; } >last.pt
echo finished
"""
    keys = {"resources": {"memory": "100MiB"}, "checkpoint": {"files": ["last.pt"]}}
    for size, state, counts in [("1M", "completed", True), ("300M", "failed", False)]:
        _, log = site.run(script.replace("SIZE", size), **keys)
        trial = site.trial()
        assert (trial["state"], bool(trial.get("checkpoints"))) == (state, counts), log


def test_a_trial_saves_while_the_engine_hangs_and_waits_for_it(site, engine):
    only_docker()
    site.worker()
    sweep = site.start(SAVES)
    (site.shared / "go").touch()
    engine.daemon.send_signal(signal.SIGSTOP)
    try:
        site.fleet.run("sweep", "pause", sweep)
        assert "yielded" in site.first_end()
        site.fleet.run("sweep", "resume", sweep)
        wait_until(lambda: "has not answered" in site.fleet.run("fleet", "list"), 120)
    finally:
        engine.daemon.send_signal(signal.SIGCONT)
    site.wait_for_log("from weights")
    site.wait_until_clean()


def test_a_trial_saves_when_the_engine_is_restarted(site, engine):
    only_docker()
    site.worker()
    site.start(SAVES)
    (site.shared / "go").touch()
    engine.stop_docker()
    try:
        wait_until(lambda: "cannot run containers" in site.fleet.run("fleet", "list"), 120, details=site.log)
    finally:
        engine.start_docker()
    site.wait_for_log("from weights")
    site.wait_until_clean()


def test_the_engine_gets_the_options_and_no_secrets(site, engine):
    secret = "hunter2 '$x'\nsecond line"
    site.worker(KEY=secret, BONFIRE_CONTAINER_OPTIONS="--env 'OWN=a b'")
    site.start('echo "$OWN $KEY" >$SHARED/seen; echo training; sleep 900', secrets=["KEY"])
    assert (site.shared / "seen").read_text() == f"a b {secret}\n"
    inspected = engine.run("inspect", *engine.containers())
    assert "hunter2" not in inspected and "MLFLOW_TRACKING_URI" not in inspected


def test_the_program_may_lock_as_much_memory_as_the_worker(site):
    site.worker()
    _, log = site.run("echo locks $(ulimit -l)")
    own = subprocess.run(["sh", "-c", "ulimit -H -l"], capture_output=True, text=True).stdout.strip()
    assert re.search(r"\] locks (\w+)", log)[1] in (own, "unlimited")


def test_the_program_has_the_home_of_the_image_and_may_add_to_it(site, engine):
    site.worker()
    files = {"etc/passwd": b"app:x:1234:1234::/srv/app:/bin/sh\n", "srv/app/.cache/weights": b"cached\n"}
    name = engine.load(*image_with_tools("one", User="app", files=files))
    script = "cd && echo new >.cache/new && cat .cache/weights .cache/new"
    output, log = site.run(script, image=name, env={"OUT": str(site.shared / "new")})
    assert "] cached" in log and "] new" in log
    assert f"not mounted in the container: {site.shared}/new (OUT)" in output


def test_tags_stay_where_the_user_has_put_them(site, engine, registry):  # noqa: F811
    site.worker()
    name, own = f"127.0.0.1:{registry.server_port}/owner/train:latest", engine.image.split("@")[1]

    def version(image):
        output, log = site.run("echo in $(cat /version)", image=image)
        return re.search(r"\] in (\w+)", log)[1], output

    for pushed in ("two", "three"):
        push(registry, pushed)
        found, output = version(name)
        assert found == pushed and "warning" not in output
    engine.run("tag", own, name)
    found, output = version(name)
    assert found == "three" and "another one with this tag" in output
    registry.blobs.clear()
    found, output = version(name)
    assert found == "one" and "the download has failed" in output

    layer, config = image("old")
    with tarfile.open(site.project / "train.tar.gz", "w:gz") as archive:
        manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
        for entry in {
            "layer.tar": layer,
            "config.json": config,
            "manifest.json": json.dumps(manifest).encode(),
        }.items():
            add(archive, *entry)
    assert version("train.tar.gz")[0] == "old"
    assert engine.run("image", "inspect", "--format={{.Id}}", name) in (own, own.removeprefix("sha256:"))


def test_an_archive_may_have_links_and_the_headers_of_large_layers(site, engine):
    site.worker()
    layer, config = image("large")
    # `docker save` writes a link for a layer that is repeated.
    config = json.loads(config) | {"rootfs": {"type": "layers", "diff_ids": 2 * [digest(layer)]}}
    # As for a layer of 8 GiB or more, only the PAX record has the size.
    large, link = tarfile.TarInfo("./a/layer.tar"), tarfile.TarInfo("./b/layer.tar")
    large.pax_headers = {"size": str(len(layer))}
    link.type, link.linkname = tarfile.SYMTYPE, "../a/layer.tar"
    with (site.project / "train.tar").open("wb") as file:
        file.write(large.tobuf() + layer)
        with tarfile.open(fileobj=file, mode="w") as archive:
            for name in ("./", "./b/"):
                folder = tarfile.TarInfo(name)
                folder.type = tarfile.DIRTYPE
                archive.addfile(folder)
            archive.addfile(link)
            add(archive, "./config.json", json.dumps(config).encode())
            add(archive, "./manifest.json", b'[{"Config": "config.json", "Layers": ["a/layer.tar", "b/layer.tar"]}]')
    output, log = site.run("echo in $(cat /version)", image="train.tar")
    assert "] in large" in log, output
    engine.run("load", "--input", site.project / "train.tar")  # the engine takes the original, too


def test_a_worker_in_a_container_starts_its_trials_beside_it(site, engine):
    only_docker()
    client, volume = shutil.which("docker"), site.folder / "volume"
    volume.mkdir()
    linked = subprocess.run(["ldd", BONFIRE, client], capture_output=True, text=True).stdout
    libraries = {path: Path(path) for path in re.findall(r"(/\S+) \(0x", linked)}
    name = engine.load(*image_with_tools("worker", files=libraries)).split("@")[1]
    mounts = {BONFIRE: "/bin/bonfire", client: "/bin/docker", engine.folder / "socket": "/var/run/docker.sock"}
    mounts |= {volume: "/data", site.shared: "/shared"}
    options = [f"--volume={outside}:{inside}" for outside, inside in mounts.items()]
    options += [f"--env={key}={value}" for key, value in site.login.items()]
    engine.run("run", "--detach", "--network=host", *options, name, "bonfire", "worker", "--data=/data/w", "--slots=1")
    sweep = site.start(SAVES, env={"SHARED": "/shared"})
    site.fleet.run("sweep", "pause", sweep)
    site.wait_for_log("saving")
    (site.shared / "go").touch()
    assert "yielded" in site.first_end()
    site.fleet.run("sweep", "resume", sweep)
    site.wait_for_log("from weights")
