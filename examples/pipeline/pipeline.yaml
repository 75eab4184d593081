# Prepares handwritten digits, tunes a network on them, and evaluates the winner on rows that the search has never seen.
#
#   bonfire run examples/pipeline/pipeline.yaml
kind: sweep
version: 1
name: prepare
command: [python3, prepare.py]
files: [prepare.py]
data: { files: ../../configs/data/digits.csv }
---
kind: sweep
version: 1
name: tune
inputs: { rows: prepare/train.csv }
data: { dataset: "{inputs.rows}", label: label, batch: 64 }
task: classification
model: { kind: mlp, hidden: [64] }
train: { epochs: 8 }
search:
  sampler: { kind: sobol }
  scheduler: { kind: none }
  limit: { trials: 6 }
  parameters:
    optimizer.lr: { min: 1e-3, max: 3e-2, log: true }
---
kind: sweep
version: 1
name: evaluate
inputs: { winner: tune, rows: prepare/held-back.csv }
command: [bonfire, evaluate, "{inputs.winner}/model.safetensors", "{inputs.rows}"]
files: []
