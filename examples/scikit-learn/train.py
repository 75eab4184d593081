"""A classifier of handwritten digits, trained epoch by epoch. Runs by hand, too:
PYTHONPATH=../../python python3 train.py"""

import pickle

import bonfire
from sklearn.datasets import load_digits
from sklearn.model_selection import train_test_split
from sklearn.neural_network import MLPClassifier

features, labels = load_digits(return_X_y=True)
train_x, valid_x, train_y, valid_y = train_test_split(
    features / 16, labels, test_size=0.2, random_state=0
)

first = 1
model = MLPClassifier(
    hidden_layer_sizes=(bonfire.params.get("width", 64),),
    learning_rate_init=bonfire.params.get("lr", 0.001),
    alpha=bonfire.params.get("alpha", 0.0001),
    random_state=0,
)
if bonfire.resume:
    lr, alpha = model.learning_rate_init, model.alpha
    first, model = pickle.loads(bonfire.resume.read_bytes())
    # That has also loaded the parameters, but a fork or a copy of pbt has new ones.
    model.alpha = alpha
    model._optimizer.learning_rate_init = lr

for epoch in range(first, bonfire.epochs(default=9) + 1):
    model.partial_fit(train_x, train_y, classes=range(10))
    bonfire.log(
        epoch=epoch,
        **{"train.loss": model.loss_, "valid.accuracy": model.score(valid_x, valid_y)},
    )
    with open("model.pickle", "wb") as file:
        pickle.dump((epoch + 1, model), file)
    bonfire.save("model.pickle", epoch=epoch)
    if bonfire.should_stop():
        break
