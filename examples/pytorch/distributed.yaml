# One model on two workers, which may be on different machines.
kind: sweep
version: 1
name: together
command: [python3, distributed.py]
resources: { workers: 2 }
workdir: shared
