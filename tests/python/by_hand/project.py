"""Writes the project of a case: its script, and its spec. This is the only place that makes either."""

import json
import shutil
from pathlib import Path
from typing import Any

from habits import Case, Habits
from support.own_checkpoints import write_optimizer

METRIC = "loss"


def write_project(case: Case, folder: Path) -> None:
    folder.mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("toy.py"), folder)
    (folder / "train.py").write_text(script(case))
    write_optimizer(folder)
    if case.habits.shell:
        (folder / "train.sh").write_text('set -e\npython3 train.py "$@"\necho finished\n')


def command(habits: Habits) -> list[str]:
    """Without the parameter."""
    return ["sh", "train.sh"] if habits.shell else ["python3", "train.py"]


def spec(case: Case, journal: Path, stop_at: float | None, image: str | None) -> dict[str, Any]:
    """For workers with the label `seed`. A container also sees `journal`, because it is an absolute path in `env`."""
    habits, has_grid = case.habits, case.value or len(case.rates) > 1
    arguments: list[Any] = ["{lr}" if has_grid else case.rates[0]]
    checkpoint: dict[str, Any] = {"keep": {"last": 100}} if case.keeps_all else {}
    if habits.saves == "files":
        arguments += [["--resume", "{resume}"]] * (habits.resumes == "flag")
        further = ["out/best.pt"] * (habits.best != "no") + ["out/latest"] * (habits.resumes == "pointer")
        checkpoint["files"] = [f"out/{checkpoint_name(habits, '*', '*')}", *further]
    printed = {"epoch": r"Epoch (\d+)", METRIC: r"loss: (\S+)"}
    document = {
        "kind": "sweep",
        "version": 1,
        "name": f"seed{case.seed}",
        "command": [*command(habits), *arguments],
        "image": image,
        "env": {"JOURNAL": str(journal)},
        "metrics": {"print": printed, "tensorboard": "tensorboard"}.get(habits.reports),
        "checkpoint": checkpoint,
        "workdir": "shared" if case.shared else None,
        "resources": {"workers": habits.processes, "labels": {"seed": f"s{case.seed}"}},
        "retry": {"attempts": 3} if case.retries else None,
        "search": search(case, stop_at) if has_grid else None,
        "secrets": ["API_KEY"] * habits.writes_secret,
    }
    return {key: value for key, value in document.items() if value}


def search(case: Case, stop_at: float | None) -> dict[str, Any]:
    objective = {"metric": METRIC, "goal": "minimize", "value": case.value, "stop_at": stop_at}
    rungs = {"kind": "asha", "min": case.rung, "max": case.habits.epochs, "eta": 2, "pause": case.pauses_at_rungs}
    comparing = {
        "objective": {key: value for key, value in objective.items() if value},
        "scheduler": rungs if case.rung else {"kind": "none"},
    }
    return {
        **(comparing if case.value else {}),
        "sampler": {"kind": "grid"},
        "limit": {"parallel": 1},
        "parameters": {"lr": {"values": [float(rate) for rate in case.rates]}},
    }


def checkpoint_name(habits: Habits, epoch: str, rank: str = "{toy.RANK}") -> str:
    ending = "" if habits.folder else f"-rank{rank}.pt" if habits.sharded else ".pt"
    return ("last" if habits.names == "one" else f"epoch-{epoch}") + ending


def script(case: Case) -> str:
    habits = case.habits
    lines = [
        "import json, os, signal, sys",
        *["import bonfire"] * (habits.saves == "call" or habits.reports == "log"),
        "import toy",
        *["from torch.optim.optimizer import step"] * habits.has_optimizer,
        "",
        'out = os.path.abspath("out")' if habits.resumes == "pointer" else 'out = "out"',
        f'state = {{"epoch": 0, "weights": "{case.seed} " + sys.argv[1], "loss": 10, "best": 9}}',
        *handle_sigterm(habits),
        *(["", "def save(state):", *indent(save(habits)), "", *resume(habits)] if habits.saves != "final" else []),
        'toy.note("began", epoch=state["epoch"], weights=state["weights"])',
        *["if toy.RANK == 0:", """    toy.write(f"{out}/config.json", json.dumps({"lr": sys.argv[1]}).encode())"""],
        *['    toy.write("./.state", os.urandom(9))', '    toy.write("../results/notes", os.urandom(9))']
        * habits.writes_beside,
        *['    toy.write(f"{out}/settings", os.environb[b"API_KEY"] + b" %d" % os.getpid())'] * habits.writes_secret,
        *['writer = toy.SummaryWriter("runs") if toy.RANK == 0 else None'] * (habits.reports == "tensorboard"),
    ]
    # No process may save while another one still looks for a checkpoint.
    lines += ['if not state["epoch"]:', "    toy.gather(None)", "    save(state)"] * habits.saves_untrained
    loop = [f'for epoch in range(state["epoch"] + 1, {habits.epochs + 1}):', *indent(epoch(habits))]
    if habits.sigterm == "saves" and habits.saves != "final":
        rescue = ['if state["epoch"]:', '    toy.note("rescues", epoch=state["epoch"])', "    save(state)", "raise"]
        loop = ["try:", *indent(loop), "except SystemExit:", *indent(rescue)]
    if habits.loads_best:
        loop += ["toy.gather(None)", 'state = toy.load(f"{out}/best.pt")']
    lines += [
        *loop,
        'result = json.dumps(toy.gather(state["weights"]))',
        "if toy.RANK == 0:",
        '    toy.dump(state, f"{out}/final.pt")' if habits.saves == "final" else "",
        '    toy.write(f"{out}/result.json", result.encode())',
        f'toy.at("end", {habits.epochs})',
        'toy.note("finished", result=result)',
    ]
    return "\n".join(lines) + "\n"


def handle_sigterm(habits: Habits) -> list[str]:
    exits = ["signal.signal(signal.SIGTERM, signal.SIG_IGN)", f"sys.exit({habits.exit_code})"]
    exits = ["def handle(*_):", *indent(exits), "signal.signal(signal.SIGTERM, handle)"]
    return {
        "default": [],
        "exits": exits,
        "saves": exits,
        "finishes": ["signals = []", "signal.signal(signal.SIGTERM, lambda *_: signals.append(1))"],
        "asks": ["bonfire.should_stop()"],
        "ignores": ["signal.signal(signal.SIGTERM, signal.SIG_IGN)"],
    }[habits.sigterm]


def save(habits: Habits) -> list[str]:
    name = checkpoint_name(habits, "{epoch}")
    lines = ['epoch = state["epoch"]', f'path = f"{{out}}/{name}"', 'toy.note("saves", epoch=epoch)']
    best = ['if state["loss"] == state["best"]:', '    toy.dump(state, f"{out}/best.pt")']
    lines += (best + ["    toy.compute(0.025)"] * habits.slow_best) * (habits.best == "before")
    if habits.sharded and habits.folder:
        target, written = 'f"{path}/rank{toy.RANK}.pt"', 'f"{out}/tmp-rank{toy.RANK}"'
        lines += ["os.makedirs(path, exist_ok=True)"]
    else:
        target, written = "path", f'f"{{out}}/tmp-{name}"'
    written = written if habits.renames else target
    if habits.sharded:
        lines += [f'toy.dump(state, {written}, f"rank{{toy.RANK}}", point="saving")']
    elif habits.folder:
        lines += [
            f'toy.dump(state, {written} + "/model.pt")',
            'toy.at("saving", epoch)',
            f'toy.dump(state, {written} + "/optimizer.pt", "optimizer")',
        ]
    else:
        lines += [f'toy.dump(state, {written}, point="saving")']
    lines += [f"toy.rename({written}, {target})"] * habits.renames
    lines += ["toy.gather(None)"] * habits.sharded
    if habits.resumes == "pointer":
        lines += ["if toy.RANK == 0:", '    toy.write(f"{out}/latest", path.encode())']
    lines += best * (habits.best == "after")
    if habits.saves == "call":
        lines += [f"bonfire.save(path, epoch=epoch{', shard=True' * habits.sharded})"]
    lines += ['toy.note("saved", epoch=epoch)']
    lines += [f'toy.remove(f"{{out}}/{checkpoint_name(habits, "{epoch - 2}")}")'] * (habits.names == "two")
    return lines if habits.sharded else ["if toy.RANK != 0:", "    return", *lines]


def resume(habits: Habits) -> list[str]:
    if habits.saves == "call":
        lines = ["path = bonfire.resume"]
    elif habits.resumes == "flag":
        lines = ['path = sys.argv[3] if "--resume" in sys.argv else None']
    elif habits.resumes == "pointer":
        lines = ['path = open(f"{out}/latest").read() if os.path.exists(f"{out}/latest") else None']
    else:
        lines = [
            f'paths = [f"{{out}}/{checkpoint_name(habits, "{epoch}")}" for epoch in range({habits.epochs + 1})]',
            "path = max(filter(os.path.exists, paths), default=None)",
        ]
    names = ["rank0.pt", "rank1.pt"] if habits.sharded else ["model.pt", "optimizer.pt"]
    files = ", ".join(f'f"{{path}}/{name}"' for name in names) if habits.folder else "path"
    if habits.sharded and not habits.folder:
        files = 'path[:-4] + "0.pt", path[:-4] + "1.pt"'
    return [*lines, "if path:", f"    state = toy.load({files})"]


def epoch(habits: Habits) -> list[str]:
    shown = "epoch" if habits.first_epoch else "epoch - 1"
    prefix = "" if habits.announces else f"Epoch {{{shown}}} "
    report = {
        "print": f"""print(f"{prefix}loss: {{state['loss']}}", flush=True)""",
        "log": 'bonfire.log(epoch=epoch, loss=state["loss"])',
        "tensorboard": f'writer.add_scalar("loss", state["loss"], {shown})',
    }[habits.reports]
    # This is better than any whole validation.
    mean = [f'print(f"{prefix}loss: 0.001", flush=True)', "toy.compute(0.075)", 'toy.at("validating", epoch)']
    reports = [
        *mean * habits.running_mean,
        'toy.note("reports", epoch=epoch, loss=state["loss"])',
        *[f'writer.add_scalar("epoch", {shown}, {shown})'] * habits.epoch_scalar,
        report,
        'toy.note("reported", epoch=epoch)',
    ]
    reports = ["if toy.RANK == 0:", *indent(reports)]
    saves = ["save(state)"] * (habits.saves != "final")
    between = [f"toy.compute({1.6 if habits.works_between else 0.1})", 'toy.at("between", epoch)', "toy.gather(None)"]
    history = """toy.write(f"{out}/history{toy.RANK}.csv", f"{epoch},{state['loss']}\\n".encode(), "ab")"""
    must_end = {"finishes": "bool(signals)", "asks": "bonfire.should_stop()"}.get(habits.sigterm)
    return [
        *["if toy.RANK == 0:", f'    print("Epoch", {shown}, flush=True)'] * habits.announces,
        "state = toy.train(state)",
        *["step()"] * habits.has_optimizer,
        *([*saves, *between, *reports] if habits.saves_first else [*reports, *between, *saves]),
        *[history] * habits.history,
        'toy.at("done", epoch)',
        *[f"if any(toy.gather({must_end})):", f"    sys.exit({habits.exit_code})"] * bool(must_end),
    ]


def indent(lines: list[str]) -> list[str]:
    return [f"    {line}" for line in lines]


def write_spec(document: dict[str, Any], folder: Path) -> Path:
    path = folder / "tune.yaml"
    path.write_text(json.dumps(document))
    return path
