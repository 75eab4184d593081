# Needs torch, transformers and accelerate on the workers, which load the model from huggingface.co.
kind: sweep
version: 1
name: reviews
command: [python3, train.py, "--lr={lr}"]
keep: [] # the Trainer's files are already checkpoints
search:
  objective: { metric: eval_loss, goal: minimize }
  limit: { trials: 2 }
  parameters:
    lr: { min: 1e-4, max: 1e-3, log: true }
