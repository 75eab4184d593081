"""LightGBM as a judge of trees: tables with awkward columns, and its error on their new rows."""

import lightgbm
import numpy as np
import pandas as pd

ROWS, NEW_ROWS, ROUNDS = 3_000, 3_000, 100
COUNT = ROWS + NEW_ROWS
# bonfire's defaults.
SETTINGS = {
    "learning_rate": 0.1,
    "max_depth": 6,
    "num_leaves": 64,
    "min_sum_hessian_in_leaf": 1.0,
    "min_data_in_leaf": 1,
    "lambda_l2": 1.0,
    "num_threads": 1,
    "verbose": -1,
}


def names(numbers):
    return np.char.add("c", numbers.astype(str)).astype(object)


def zipf(rng, count):
    shares = 1 / np.arange(1, count + 1)
    return rng.choice(count, COUNT, p=shares / shares.sum())


# Each function returns columns, and what they add to the signal.
def placeholder(rng):
    ratio, share = rng.random(COUNT), rng.choice([0.002, 0.05, 0.6])
    unknown = rng.random(COUNT) < share
    return {"ratio": np.where(unknown, 999_999_999, ratio.round(3))}, np.where(unknown, 0, 4 * ratio - 2)


def far_from_zero(rng):
    x = rng.standard_normal(COUNT)
    return {"reading": np.where(rng.random(COUNT) < 0.1, -1, 4e12 + (3 * x).round(2))}, 2 * x


def beyond_f32(rng):
    x, y = rng.standard_normal((2, COUNT))
    return {"mass": 1e45 * x, "charge": 1e-30 * np.exp(y)}, x + y


def heavy_tail(rng):
    x = rng.standard_normal(COUNT)
    return {"income": np.exp(8 * x)}, np.sin(3 * x) + x


def mostly_zero(rng):
    claim = np.where(rng.random(COUNT) < 0.9, 0, rng.standard_normal(COUNT))
    return {"claim": claim}, 3 * np.sin(3 * claim) + (claim == 0)


def jagged_numbers(rng):
    plan = zipf(rng, 150)
    return {"plan": plan}, rng.standard_normal(150)[plan]


def rare_flags(rng):
    flags = rng.random((12, COUNT)) < 0.01
    return {f"flag{i}": flag.astype(int) for i, flag in enumerate(flags)}, 4 * flags[:6].sum(0)


def telling_gaps(rng):
    x, gap = rng.standard_normal(COUNT), rng.random(COUNT) < 0.3
    return {"score": np.where(gap, np.nan, x), "asked": np.where(rng.random(COUNT) < 0.5, np.nan, 1)}, x + 3 * gap


def new_gaps(rng):
    delay = rng.lognormal(0, 1, COUNT)
    return {"delay": np.where((np.arange(COUNT) >= ROWS) & (rng.random(COUNT) < 0.1), np.nan, delay)}, np.log(delay)


def useless_categories(rng):
    return {"shop": names(rng.integers(0, 1_500, COUNT)), "till": names(rng.integers(0, 60, COUNT))}, 0


def stores(rng):
    count = rng.choice([12, 40, 120, 400])
    store = rng.integers(0, count, COUNT)
    return {"store": names(store)}, rng.choice([0.5, 3]) * rng.standard_normal(count)[store]


def long_tail_of_products(rng):
    product = zipf(rng, 5_000)
    column = np.where(rng.random(COUNT) < 0.05, None, names(product))
    return {"product": column}, 1.5 * rng.standard_normal(5_000)[product]


def slopes_by_category(rng):
    region, price = rng.integers(0, 30, COUNT), rng.standard_normal(COUNT)
    return {"region": names(region), "price": price}, rng.choice([-2, 2], 30)[region] * price


def nested_categories(rng):
    street = rng.integers(0, 300, COUNT)
    effect = rng.standard_normal(20)[street % 20] + 0.5 * rng.standard_normal(300)[street]
    return {"street": names(street), "town": names(street % 20)}, effect


def crossed_categories(rng):
    a, b = rng.integers(0, 6, COUNT), rng.integers(0, 25, COUNT)
    return {"colour": names(a), "model": names(b)}, 1.5 * rng.standard_normal((6, 25))[a, b]


AWKWARD = [
    placeholder,
    far_from_zero,
    beyond_f32,
    heavy_tail,
    mostly_zero,
    jagged_numbers,
    rare_flags,
    telling_gaps,
    new_gaps,
    useless_categories,
    stores,
    long_tail_of_products,
    slopes_by_category,
    nested_categories,
    crossed_categories,
]


def table(seed, awkward=None):
    """Training rows followed by new rows, and the number of classes, which is 1 for a regression."""
    rng = np.random.default_rng(seed)
    # Five consecutive seeds have all kinds of columns.
    order = np.random.default_rng([seed // 5, 1]).permutation(len(AWKWARD))
    x = rng.standard_normal((3, COUNT))
    columns, signal = {"x0": x[0], "x1": x[1], "x2": x[2]}, 1.5 * x[0] + np.abs(x[1])
    for make in awkward or [AWKWARD[i] for i in order[seed % 5 :: 5]]:
        more, effect = make(rng)
        columns, signal = columns | more, signal + effect
    noisy, classes = signal + 0.5 * rng.standard_normal(COUNT), [1, 2, 4][seed % 3]
    ends = np.quantile(noisy, np.arange(1, classes) / classes)
    return pd.DataFrame(columns | {"label": noisy if classes == 1 else np.searchsorted(ends, noisy)}), classes


def losses(labels, predicted):
    """The loss of each row. `predicted` has a value, or the probability of each class."""
    if predicted.shape[1] == 1:
        return (predicted[:, 0] - labels) ** 2
    return -np.log(predicted[np.arange(len(labels)), labels])


def of_lightgbm(rows, classes):
    """Its predictions for the new rows."""
    x = rows.drop(columns="label")
    x = x.astype(dict.fromkeys(x.select_dtypes(exclude="number"), "category"))
    objective = {"objective": ["regression", "binary", "multiclass"][min(classes, 3) - 1]}
    objective |= {"num_class": classes} if classes > 2 else {}
    model = lightgbm.train(SETTINGS | objective, lightgbm.Dataset(x[:ROWS], rows["label"][:ROWS]), ROUNDS)
    predicted = model.predict(x[ROWS:], num_threads=1).reshape(NEW_ROWS, -1)
    return np.hstack([1 - predicted, predicted]) if classes == 2 else predicted


def compare(rows, classes, predicted):
    """The RMSE or log loss of these predictions divided by LightGBM's, and the limit for that."""
    labels = rows["label"][ROWS:].to_numpy()
    ours, theirs = losses(labels, predicted), losses(labels, of_lightgbm(rows, classes))
    chance = 2 * np.std(ours - theirs) / np.sqrt(NEW_ROWS) / theirs.mean()
    power = 0.5 if classes == 1 else 1
    return (ours.mean() / theirs.mean()) ** power, max(1.05, (1 + chance) ** power)
