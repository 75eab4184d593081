"""Tells `accelerate launch` about the other workers of its trial.

It reads none of torchrun's variables, so each worker would train a model of its own. This runs in
the launcher's process and adds options, which also works if a script starts the launcher.
"""

from __future__ import annotations

import os
import sys

# Options without a value, besides those that begin with `use_`.
_FLAGS = {"cpu", "multi_gpu", "tpu", "m", "module", "no_python", "debug", "q", "quiet", "same_network"}
_FLAGS |= {"enable_cpu_affinity", "dynamo_use_fullgraph", "dynamo_use_dynamic", "dynamo_use_regional_compilation"}
# accelerate refuses these together with `--cpu`.
_MODES = {"cpu", "multi_gpu", "tpu", "use_deepspeed", "use_fsdp"}


def _first_option() -> int | None:
    """Its place among the arguments, if this process is the launcher."""
    program = os.path.basename(sys.argv[0])
    if program == "-m":
        program = sys.orig_argv[-len(sys.argv)]
    if program in ("accelerate", "accelerate.commands.accelerate_cli") and sys.argv[1:2] == ["launch"]:
        return 2
    return 1 if program in ("accelerate-launch", "accelerate.commands.launch") else None


def _read_options(at: int) -> tuple[dict[str, str], int]:
    """The options of the launcher, and the place of the script that follows them."""
    options = {}
    while at < len(sys.argv) and sys.argv[at].startswith("-"):
        name, equals, value = sys.argv[at].partition("=")
        name = name.lstrip("-").replace("-", "_")
        at += 1
        following = "".join(sys.argv[at : at + 1])
        is_flag = name in _FLAGS or name.startswith("use_") or following.startswith("--") or following.endswith(".py")
        if not equals and not is_flag:
            value, at = following, at + 1
        options[name] = value
    return options, at


def _take_own_gpus() -> int:
    """Hides the GPUs of other workers on this machine, since each launcher counts from 0. Returns the number left."""
    is_amd = "ROCR_VISIBLE_DEVICES" in os.environ
    name = "ROCR_VISIBLE_DEVICES" if is_amd else "CUDA_VISIBLE_DEVICES"
    gpus = [gpu for gpu in os.environ.get(name, "").split(",") if gpu]
    if not gpus or os.environ.get("HIP_VISIBLE_DEVICES") == "-1":
        return 0
    workers = int(os.environ["LOCAL_WORLD_SIZE"])
    first = int(os.environ["LOCAL_RANK"]) * len(gpus) // workers
    count = max(len(gpus) // workers, 1)
    os.environ[name] = ",".join(gpus[first : first + count])
    if is_amd:
        os.environ["HIP_VISIBLE_DEVICES"] = os.environ["CUDA_VISIBLE_DEVICES"] = ",".join(map(str, range(count)))
    os.environ.update(LOCAL_RANK="0", LOCAL_WORLD_SIZE="1")
    return count


def _options_for(given: dict[str, str]) -> list[str]:
    # With the default port, trials on one machine would meet each other.
    options = [f"--main_process_port={os.environ['PET_MASTER_PORT']}"]
    if "WORLD_SIZE" not in os.environ:
        return options
    workers, gpus = int(os.environ["PET_NNODES"]), _take_own_gpus()
    processes = workers * max(gpus, 1)
    if given.get("num_processes", str(processes)) != str(processes):
        print(
            f"warning: accelerate launch starts {processes} processes, as the resources of the spec say, "
            f"and not {given['num_processes']}",
            file=sys.stderr,
        )
    options += [f"--num_processes={processes}", f"--num_machines={workers}"]
    options += [f"--machine_rank={os.environ['PET_NODE_RANK']}", f"--main_process_ip={os.environ['MASTER_ADDR']}"]
    return options if gpus or _MODES & given.keys() else [*options, "--cpu"]


def _adapt() -> None:
    first = _first_option()
    if first is not None:
        given, script = _read_options(first)
        # Of two values for an option, the later one counts.
        sys.argv[script:script] = _options_for(given)


_adapt()
