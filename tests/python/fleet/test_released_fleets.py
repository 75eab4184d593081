"""The data directories and the backup of released versions show what they showed, and their work goes on."""

import json
import math
import re
import subprocess

import pytest

from support.paths import BONFIRE, ROOT
from support.released import MEMBERS, continued, opened, predicted, stored

SINGLE = "single-coordinators.tar.xz"
GROUP = "group-0.6.0.tar.xz"

# What a coordinator does not read from its directory, as patterns of a document's name and a place in the document.
NOT_STORED = [
    # Who leads, and what the leader thinks of workers that do not answer.
    r"/v1/fleet \.(leader|term|settings|attention|notices).*",
    r"/v1/fleet \.nodes\[\d\]\.(address|role)",
    r"/v1/fleet \.workers\[\d\]\.(state|reason)",
    r"/v1/queue \.(gpus|running\[\d\]\.seconds|waiting\[\d\]\.reason)",
]
# These steps have kept the trials of earlier sweeps. Released versions showed the trials, but not their metrics.
KEPT_METRICS = r"/v1/sweeps/(fit|report|tune)-kay/metrics "
NO_EFFECT = "train.small_categories"
# Runs get these now. The last three are tags of their sweeps.
NEW_TAGS = ["bonfire.excluded", "bonfire.pauses", "season", "refit_of", "repeat_of"]
# What some directories only get when they open.
NEW_MEMBER = r"/v1/fleet \.nodes\[0\]\.node"
NEW_EXPERIMENTS = r"/v1/experiments \[[0-8]\]\.id|/v1/runs\?experiment=\d{13} "


def without_changes(document):
    """Leaves out what is meant to be shown in another way than by the released versions."""
    if isinstance(document, list):
        return [without_changes(item) for item in document if not is_changed_item(item)]
    if not isinstance(document, dict):
        return document
    document = {key: without_changes(value) for key, value in document.items() if key != NO_EFFECT}
    # In the spec of a program, these defaults would now delete files if they were written out.
    if "command" in document and document.get("checkpoint", {}).get("keep") == {"last": 1, "best": 1}:
        del document["checkpoint"]["keep"]
        if not document["checkpoint"]:
            del document["checkpoint"]
    return document


def is_changed_item(item):
    if not isinstance(item, dict):
        return False
    return item.get("key") in [NO_EFFECT, *NEW_TAGS] or (item.get("state") == "outdated" and "until" in item)


def changing_keys(document):
    if "sweep" in document and document.get("state") == "running":
        return {"seconds", "reason"}  # the time until now, and what it waits for now
    if document.get("role") == "worker" and document["name"].startswith("workers-"):
        return {"name", "created"}  # a directory without a token for workers gets one
    return set()


def differences(before, now, tolerance, place=""):
    """The places where `now` lacks something of `before`, or has another value. It may have further keys."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key in sorted(before.keys() - changing_keys(before)):
            inner = f"{place}.{key}" if place else f"{key} "
            yield from differences(before[key], now.get(key, "<missing>"), tolerance, inner)
    elif isinstance(before, list) and isinstance(now, list) and len(before) == len(now):
        for index, (value, value_now) in enumerate(zip(before, now, strict=True)):
            yield from differences(value, value_now, tolerance, f"{place}[{index}]")
    elif not is_same(before, now, tolerance):
        yield place, f"was {json.dumps(before):.300}, is {json.dumps(now):.300}"


def is_same(before, now, tolerance):
    if isinstance(before, float) and isinstance(now, float):
        return math.isclose(before, now, rel_tol=tolerance, abs_tol=tolerance)
    return before == now


def compare(before, now, tolerance=0, left_out=()):
    found = [
        f"{place}: {text}"
        for place, text in differences(before, now, tolerance)
        if not any(re.fullmatch(pattern, place) for pattern in left_out)
    ]
    if found:
        pytest.fail("\n".join([f"{len(found)} differences", *found[:60]]))


def check(tmp_path, archive, name, way, *new):
    subprocess.run(["tar", "-xf", ROOT / "tests/released" / archive, name], cwd=tmp_path, check=True)
    expected = json.loads((tmp_path / name / f"{way}.json").read_text())
    with opened(tmp_path / name, way, BONFIRE) as fleet:
        left_out = [*NOT_STORED, KEPT_METRICS, *new]
        compare(without_changes(expected["stored"]), without_changes(stored(fleet)), left_out=left_out)
        if way not in MEMBERS:
            # These are computed again, perhaps on another kind of processor.
            compare(expected["predicted"], predicted(fleet), tolerance=1e-4)
            compare(expected["continued"], continued(fleet), tolerance=1e-3)


@pytest.mark.parametrize("release", ["4f702bb", "55a6ac98", "4477de7d", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_a_directory_opens_whole_and_its_sweeps_go_on(tmp_path, release):
    check(tmp_path, SINGLE, release, "data")


@pytest.mark.slow
def test_three_coordinators_open_whole_and_their_sweeps_go_on(tmp_path):
    check(tmp_path, GROUP, "group", "group")


@pytest.mark.slow
@pytest.mark.parametrize("member", MEMBERS)
def test_each_of_three_coordinators_has_everything(tmp_path, member):
    """The first has it all in its log, the second half of it in a snapshot, and the third nearly all."""
    check(tmp_path, GROUP, "group", member, NEW_MEMBER)


def test_a_backup_is_restored_whole_and_its_sweeps_go_on(tmp_path):
    check(tmp_path, GROUP, "group", "backup", NEW_MEMBER, NEW_EXPERIMENTS)


def test_a_kept_step_has_the_metrics_of_its_trials(tmp_path):
    subprocess.run(["tar", "-xf", ROOT / "tests/released" / GROUP, "group"], cwd=tmp_path, check=True)
    with opened(tmp_path / "group", "backup", BONFIRE) as fleet:
        kept = fleet.get("/v1/sweeps/tune-kay/metrics")
        assert kept == fleet.get("/v1/sweeps/tune-fhv/metrics")
    assert [trial["metrics"] for trial in kept] == [{"loss": 6}, {"loss": 36}]
