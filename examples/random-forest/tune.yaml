# train.py knows nothing of bonfire: it only prints its score.
kind: sweep
version: 1
name: forest
command: [python3, train.py, "--depth={depth}", "--features={features}"]
setup: pip install -r requirements.txt
metrics: { accuracy: 'accuracy: ([0-9.]+)' }
search:
  objective: { metric: accuracy, goal: maximize }
  limit: { trials: 6 }
  parameters:
    depth: { min: 2, max: 16 }
    features: { min: 0.05, max: 0.5 }
