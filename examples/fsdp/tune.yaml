# Needs torch and transformers on the workers, which load the model from huggingface.co. Run make_tokens.py first.
kind: sweep
version: 1
name: language-model
command: [python3, train.py, "--lr={lr}", "--epochs={epochs}"]
files: [train.py]
data: { files: tokens, stream: true }
resources: { workers: { min: 2, max: 3 } } # with GPUs, add gpu: 1
workdir: shared
train: { epochs: 4 }
search:
  objective: { metric: valid.loss, goal: minimize }
  scheduler: { kind: asha, min: 1, eta: 2 }
  limit: { trials: 4 }
  parameters:
    lr: { min: 1e-5, max: 1e-3, log: true }
