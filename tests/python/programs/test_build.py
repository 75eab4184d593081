"""`build` in a spec, and the other settings for Rust programs. The product is a C program, which builds quickly."""

import json
import os
import platform
import re
import subprocess
import urllib.error
import urllib.request

import pytest

COMPILE = "echo ran >> ../builds && mkdir -p target && touch target/CACHEDIR.TAG && cc train.c -o target/train"
SOURCE = '#include <stdlib.h>\nint main() { return system("echo VERSION $(ls target)"); }'


def spec(fleet, build=COMPILE, version="first", **settings):
    (fleet.cwd / "train.c").write_text(SOURCE.replace("VERSION", version))
    usual = {"build": {"command": build, "product": "target/train"}, "command": ["target/train"]}
    return fleet.spec("", **usual | settings)


def builds(fleet):
    file = fleet.folder / "builds"
    return len(file.read_text().split()) if file.exists() else 0


@pytest.mark.parametrize("ignored", ["/target", ""])
def test_each_submission_builds_once_and_sends_only_the_product(ready, ignored):
    (ready.cwd / ".gitignore").write_text(ignored)
    search = {"sampler": {"kind": "grid"}, "parameters": {"seed": {"values": [1, 2]}}}
    for count, version in enumerate(["first", "second"], 1):
        ready.run("validate", file := spec(ready, version=version, search=search))
        done = ready.attempt("run", file)
        assert done.returncode == 0 and "warning" not in done.stderr, done.stderr
        assert f"{version} train\n" in ready.run("trial", "logs", "last/1")
        ready.run("run", file, "--resume")
        assert builds(ready) == count


def test_a_product_above_the_spec_is_found_by_the_command(ready):
    build = {"command": "cc train.c -o ../train", "product": "../train"}
    spec(ready)
    assert "first" in ready.job("", build=build, command=["../train"])


def test_only_a_local_file_is_built(ready):
    text = (ready.cwd / spec(ready, files=[])).read_text()
    piped = subprocess.run(ready.command("run", "-"), input=text, cwd=ready.cwd, capture_output=True, text=True)
    assert piped.returncode == 2 and "the spec must be a file" in piped.stderr
    request = urllib.request.Request(
        f"{ready.url}/v1/sweeps", text.encode(), {"Authorization": f"Bearer {ready.token}"}
    )
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    assert "the coordinator builds nothing" in refusal.value.read().decode()
    assert builds(ready) == 0


def test_no_old_product_is_sent(ready):
    def error(build):
        done = ready.attempt("run", spec(ready, build))
        assert done.returncode != 0 and ready.json("sweep", "list") == []
        return done.stderr

    assert "cannot read target/train" in error("true")
    assert re.search("(?s)no such crate.*build.command has failed", error(f"{COMPILE}; echo no such' 'crate; false"))
    (ready.cwd / "target/train.d").write_text(f"{ready.cwd}/target/train: {ready.cwd}/train.c\n")
    assert "target/train is still older than its source" in error("cc train.c -o elsewhere")


def test_a_worker_that_cannot_run_the_product_says_so(jobs):
    def waits_for(text):
        jobs.until(lambda: text in json.dumps(jobs.json("sweep", "show", "last")))

    machine = platform.machine()
    jobs.coordinator()
    (jobs.folder / "getconf").write_text("#!/bin/sh\necho glibc 2.1")
    (jobs.folder / "getconf").chmod(0o755)
    jobs.worker("old", launcher=["env", f"PATH={jobs.folder}:{os.environ['PATH']}", jobs.binary])
    jobs.run("sweep", "submit", spec(jobs))
    versions = re.findall(rb"GLIBC_2\.(\d+)", (jobs.cwd / "target/train").read_bytes())
    waits_for(f"needs {machine} with glibc 2.{max(map(int, versions))}, but a worker has {machine} with glibc 2.1")
    jobs.worker("new")
    waits_for('"state": "completed"')
    assert jobs.trial()["worker"] == "new"

    for_risc_v = r"printf '\363' | dd of=target/train bs=1 seek=18 conv=notrunc"
    jobs.run("sweep", "submit", spec(jobs, f"{COMPILE} && {for_risc_v}"))
    waits_for("needs riscv64")


def test_settings_that_a_program_ignores_get_warnings(ready):
    ready.worker("w2")
    settings = {"train": {"virtual_shards": 4}, "checkpoint": {"every": "5 steps"}}
    ready.run("run", spec(ready, resources={"workers": 2}, **settings))
    warnings = ready.warnings()
    assert "each worker trains a separate model" in warnings["separate-models"]
    assert "ignores train.virtual_shards and checkpoint.every" in warnings["ignored-setting"]
    refused = ready.attempt("validate", spec(ready, resources={"workers": 5}, **settings))
    assert refused.returncode == 2 and "at least 5 virtual shards" in refused.stderr
    for command, is_warned in [(["cargo", "+stable", "run"], True), (["cargo", "test", "run"], False)]:
        assert ("write build:" in ready.attempt("validate", ready.spec("", command=command)).stderr) == is_warned
