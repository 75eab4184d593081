kind: sweep
version: 1
name: shapes
build:
  command: cargo build --release --target-dir target
  product: target/release/learner
command: [target/release/learner]
serve: { command: [target/release/learner, serve] }
train: { epochs: 9, virtual_shards: 2 }
search:
  objective: { metric: valid.loss, goal: minimize }
  scheduler: { kind: asha, min: 1, pause: true }
  limit: { trials: 12 }
  parameters:
    lr: { min: 1e-3, max: 1e-1, log: true }
    model.dropout: { min: 0.0, max: 0.5 }
    optimizer.weight_decay: { min: 1e-5, max: 1e-1, log: true }
