# The main example: find a good classifier of handwritten digits.
#
#   bonfire run configs/digits.yaml
#
# 36 small networks are started with different settings. After 1, 3 and 9 epochs only the best third continues, so most of
# the time is spent on promising ones. docs/reference/settings.md explains every key. `bonfire validate configs/digits.yaml --resolved` also shows the
# defaults of those left out here.
kind: sweep
version: 1
name: digits

# 1,797 images of 8x8 pixels, one per row: columns p0 to p63 hold the pixels, `label` the digit.
data:
  dataset: ./data/digits.csv # relative to this file
  label: label # the column to predict; all others are features
  split: { train: 0.8, valid: 0.2, seed: 7 } # validation rows are used only for evaluation
  batch: 32 # rows per training step

task: classification

# Two hidden layers; the search below changes their widths.
model: { kind: mlp, hidden: [128, 64], activation: relu, dropout: 0.1 }

optimizer: { kind: adamw, lr: 1e-3, weight_decay: 1e-4 }
schedule: { kind: cosine, warmup: 0.05 } # the rate rises over the first 5 % of all steps, then falls along a cosine
train: { epochs: 27, seed: 17 } # epochs of a trial that is not stopped early

search:
  # The metric by which trials are compared.
  objective: { metric: valid.accuracy, goal: maximize }
  # sobol spreads the trials evenly over the search space. The same seed gives the same trials in the same order.
  sampler: { kind: sobol, seed: 1 }
  # Early stopping: asha compares trials after 1, 3 and 9 epochs, and the best third continues, up to 27.
  scheduler: { kind: asha, min: 1, max: 27, eta: 3 }
  limit: { trials: 36 }
  # The settings to search, by their path in this file.
  parameters:
    optimizer.lr: { min: 5e-4, max: 2e-2, log: true }
    model.hidden[0]: { values: [64, 128, 256] }
    model.hidden[1]: { values: [32, 64, 128] }
    model.dropout: { min: 0.0, max: 0.4 }
    model.activation: { values: [relu, gelu, silu] }

# Saves a checkpoint after every epoch, so the best value has one. Keeps the latest and the best of each trial.
checkpoint: { every: 1 epoch, keep: { last: 1, best: 1 } }
tracking: { experiment: digits, tags: { example: main } }
