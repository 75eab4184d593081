# The command needs no files, because a gRPC call has none.
kind: sweep
version: 1
name: parabola
command: [sh, -c, "echo loss=$((({x} - 2) * ({x} - 2)))"]
files: []
metrics: { loss: 'loss=(\S+)' }
search:
  objective: { metric: loss, goal: minimize }
  sampler: { kind: grid }
  parameters:
    x: { values: [1, 2, 3] }
