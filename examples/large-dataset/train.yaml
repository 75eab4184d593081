# One model on four GPUs, of one machine or several. docs/guides/multi-gpu.md explains it.
kind: sweep
version: 1
name: large
command: [python3, train.py]
files: [train.py]
data: { files: photos, stream: true }
train: { epochs: 3 }
resources: { workers: 4, gpu: 1 }
search: { objective: { metric: accuracy, goal: maximize } }
