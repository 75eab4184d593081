"""Trees on columns with many small categories, and trials that share their bins."""

import numpy as np
import pandas as pd
import pytest

from judges import boosting
from judges.kinds import Case
from support.fleet import fleet


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("bins") / "data", "--workers", "1", "--slots", "1") as running:
        yield running


@pytest.fixture
def case(server, tmp_path):
    case = Case("trees", "regression", 0, tmp_path, server)
    case.spec["model"] = {"kind": "trees"}
    return case


def products(count, rows_each, effect):
    """The label has noise with a standard deviation of 1. The products differ by `effect`."""
    rng = np.random.default_rng(count)
    product = np.arange(count * rows_each) % count
    size, extra = rng.integers(1, 6, len(product)), rng.normal(0, effect, count)
    label = 40 * size + extra[product] + rng.standard_normal(len(product))
    return pd.DataFrame({"product": boosting.names(product), "size": size, "label": label})


def error(case, rows, training_rows, **settings):
    """The RMSE on the rows after the training rows."""
    case.spec["data"] = {"dataset": case.write("rows", rows[:training_rows]), "label": "label", "split": {"by": "none"}}
    trial = case.run(train__evaluate="never", **settings)["best"]["trial"]
    case.text("predict", trial, case.write("new", rows[training_rows:]), "predicted.csv")
    predicted = pd.read_csv(case.folder / "predicted.csv").prediction.to_numpy()
    return np.sqrt(np.mean((predicted - rows.label[training_rows:].to_numpy()) ** 2))


def test_many_small_categories_are_learned_as_well_as_sixteen(case):
    few, *many = (
        error(case, products(count, 30, effect=10), 7 * count, model__depth=2, train__epochs=400)
        for count in (16, 17, 300)
    )
    # Without the products, it would be 10.
    assert max(many) <= min(few, 2)


@pytest.mark.parametrize("count", [17, 600])
def test_small_categories_without_an_effect_do_no_harm(case, count):
    rows = products(count, 5 + 6_000 // count, effect=0)
    # Trees that learn the mean of five rows for each product have 1.1.
    assert error(case, rows, 5 * count, train__epochs=100) < 1.06 * np.std(rows.label - 40 * rows["size"])


def test_trials_share_only_bins_that_they_would_make_themselves(case):
    rows = products(40, 12, effect=10)
    rows["weight"] = np.where(np.arange(len(rows)) % 5 == 0, np.nan, rows.label % 7)
    case.spec["data"] = {"dataset": case.write("rows", rows), "label": "label"}
    case.spec["train"] = {"epochs": 20}
    case.spec["model"] |= {"depth": 6, "learning_rate": 0.5, "row_share": 0.8}

    def weights(trial):
        name = trial.replace("/", "-") + ".safetensors"
        case.text("checkpoint", "export", trial, name)
        return (case.folder / name).read_bytes()

    def sortings(trial):
        return case.text("trial", "logs", trial).count("into bins")

    def train(**settings):
        trial = case.run(**settings)["best"]["trial"]
        return sortings(trial), weights(trial)

    first = train()
    grid = {"sampler": {"kind": "grid"}, "parameters": {"model.depth": {"values": [2, 6]}}}
    sweep = case.run(search=grid, train__epochs=14)
    assert [sortings(trial["trial"]) for trial in sweep["trials"]] == [0, 0]
    # A trial that continues from a checkpoint gets its scores from the bins.
    (deep,) = (trial["trial"] for trial in sweep["trials"] if trial["parameters"]["model.depth"] == 6)
    case.text("trial", "resume", deep, "--epochs", "20")
    case.text("sweep", "watch", sweep["sweep"])
    assert (first[0], sortings(deep), weights(deep)) == (1, 0, first[1])

    count, trees = train(data__missing="mean")
    assert count == 1 and trees != first[1]
    # The first bins were freed meanwhile.
    assert train() == first
