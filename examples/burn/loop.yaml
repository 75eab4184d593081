kind: sweep
version: 1
name: shapes-loop
build:
  command: cargo build --release --target-dir target
  product: target/release/own-loop
command: [target/release/own-loop]
resources: { workers: 2 }
checkpoint: { every: 50 steps }
