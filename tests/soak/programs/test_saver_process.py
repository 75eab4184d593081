"""PyTorch's own process for saves in the background, beside the processes of a data loader."""

import json
import subprocess

from support import needs
from support.own_checkpoints import commands_in, write_spec

TRAIN = """
import torch, torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict_saver import AsyncCheckpointerType
if __name__ == "__main__":
    torch.distributed.init_process_group("gloo", "file:group", rank=0, world_size=1)
    w, saving = torch.zeros(1, requires_grad=True), None
    optimizer = torch.optim.SGD([w], 0.25)
    for epoch in range(1, 6):
        for batch in torch.utils.data.DataLoader(torch.ones(4), num_workers=2):
            optimizer.zero_grad(); (-w * batch).sum().backward(); optimizer.step()
        print("loss", abs(w.item() - 2.25))
        saving and saving.result()
        saving = dcp.async_save(
            {"w": w.detach()}, checkpoint_id=f"c{epoch}", async_checkpointer_type=AsyncCheckpointerType.PROCESS
        )
    saving.result()
"""
EVALUATE = """
import sys, torch, torch.distributed.checkpoint as dcp
for folder in sys.argv[1:]:
    dcp.load(state := {"w": torch.zeros(1)}, checkpoint_id=folder)
    print(abs(state["w"].item() - 2.25))
"""


def test_each_checkpoint_of_a_saver_process_has_its_value(tmp_path):
    python, bonfire = str(needs.torch_python()), commands_in(tmp_path)
    (tmp_path / "train.py").write_text(TRAIN)
    write_spec(
        tmp_path,
        command=[python, "train.py", "{case}"],
        env={"GLOO_SOCKET_IFNAME": "lo", "MASTER_ADDR": "127.0.0.1"},
        search={
            "limit": {"trials": 1},
            "objective": {"metric": "loss", "goal": "minimize"},
            "parameters": {"case": {"values": ["any"]}},
        },
        checkpoint={"files": "c*", "keep": {"last": 9}},
        metrics={"loss": r"loss (\S+)"},
    )
    assert "checkpoint-order" not in bonfire("run", "tune.yaml", "-o", "json")
    checkpoints = json.loads(bonfire("trial", "show", "last/0", "-o", "json"))["checkpoints"]
    folders = [tmp_path / f"export-{number}" for number in range(5)]
    for one, folder in zip(checkpoints, folders, strict=True):
        bonfire("checkpoint", "export", one["checkpoint"], folder)
    losses = subprocess.check_output([python, "-c", EVALUATE, *folders], text=True).split()
    assert [one["value"] for one in checkpoints] == list(map(float, losses)) == [1.25, 0.25, 0.75, 1.75, 2.75]
