"""A random forest for handwritten digits: python3 train.py --depth 8 --features 0.2"""

import argparse

from sklearn.datasets import load_digits
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import cross_val_score

parser = argparse.ArgumentParser()
parser.add_argument("--depth", type=int, default=8)
parser.add_argument("--features", type=float, default=0.2)
args = parser.parse_args()

model = RandomForestClassifier(
    n_estimators=30,
    max_depth=args.depth,
    max_features=args.features,
    n_jobs=-1,
    random_state=0,
)
scores = cross_val_score(model, *load_digits(return_X_y=True), cv=3)
print(f"accuracy: {scores.mean():.4f}")
