# LIBTORCH must name the folder of the Python package torch. Workers need $LIBTORCH/lib in their LD_LIBRARY_PATH.
kind: sweep
version: 1
name: wave
build:
  command: cargo build --release --target-dir target
  product: target/release/wave
command: [target/release/wave]
train: { epochs: 27, virtual_shards: 2 }
search:
  objective: { metric: valid.loss, goal: minimize }
  scheduler: { kind: asha, min: 3, pause: true }
  limit: { trials: 9 }
  parameters:
    lr: { min: 1e-3, max: 5e-2, log: true }
    hidden: { values: [16, 32] }
