# train.py knows nothing of bonfire. Needs PyTorch on the workers.
kind: sweep
version: 1
name: wave
command: [torchrun, --nproc-per-node=2, train.py, "--lr={lr}"]
metrics:
  epoch: 'epoch (\d+)'
  val_loss: 'val_loss ([0-9.eE+-]+)'
keep: [runs/**]
search:
  objective: { metric: val_loss, goal: minimize }
  limit: { trials: 3 }
  parameters:
    lr: { min: 1e-3, max: 1e-1, log: true }
