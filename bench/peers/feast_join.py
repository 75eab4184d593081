"""J1: seconds for a point-in-time join of Parquet files with random values: by Feast, and by pandas' merge_asof.

usage: feast_join.py LABELS VIEWS FEATURES ENTITIES DAYS
"""

import json
import sys
import tempfile
import time
from datetime import timedelta
from pathlib import Path

import numpy as np
import pandas as pd
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast.types import Float32
from numpy.typing import NDArray

DAY_SECONDS = 86_400
TIME = "event_timestamp"
# The names of the features in each file.
Views = dict[Path, list[str]]
random = np.random.default_rng(0)


def keys(entities: NDArray[np.int64], seconds: NDArray[np.int64]) -> pd.DataFrame:
    times = pd.to_datetime(1_700_000_000 + seconds, unit="s", utc=True)
    return pd.DataFrame({"entity": entities, TIME: times.as_unit("us")})


def write_view(path: Path, features: list[str], entities: int, days: int) -> None:
    """Each entity has one row a day."""
    rows = np.arange(entities * days)
    seconds = rows % days * DAY_SECONDS + random.integers(80_000, size=len(rows))
    values = pd.DataFrame(random.random((len(rows), len(features)), np.float32), columns=features)
    keys(rows // days, seconds).join(values).to_parquet(path)


def join_with_pandas(labels: pd.DataFrame, views: Views) -> tuple[pd.DataFrame, float]:
    began = time.perf_counter()
    joined = labels.sort_values(TIME)
    for path in views:
        joined = pd.merge_asof(joined, pd.read_parquet(path).sort_values(TIME), on=TIME, by="entity")
    return joined, time.perf_counter() - began


def join_with_feast(labels: pd.DataFrame, views: Views, folder: str) -> tuple[pd.DataFrame, float]:
    config = RepoConfig(
        project="join",
        provider="local",
        registry=f"{folder}/registry.db",
        offline_store={"type": "file"},
        online_store={"type": "sqlite", "path": f"{folder}/online.db"},
        entity_key_serialization_version=3,
    )
    store = FeatureStore(folder, config)
    entity = Entity(name="entity", value_type=ValueType.INT64)
    for path, features in views.items():
        schema = [Field(name=feature, dtype=Float32) for feature in features]
        source = FileSource(path=str(path), timestamp_field=TIME)
        view = FeatureView(name=path.stem, entities=[entity], ttl=timedelta(0), schema=schema, source=source)
        store.apply([entity, view])
    wanted = [f"{path.stem}:{feature}" for path, features in views.items() for feature in features]
    began = time.perf_counter()
    joined = store.get_historical_features(labels, wanted).to_df()
    return joined, time.perf_counter() - began


def main(rows: int, view_count: int, feature_count: int, entities: int, days: int) -> list[float]:
    seconds = random.integers(2 * DAY_SECONDS, days * DAY_SECONDS, size=rows)
    labels = keys(random.integers(entities, size=rows), seconds)
    with tempfile.TemporaryDirectory() as folder:
        views = {
            Path(folder, f"view{view}.parquet"): [f"v{view}_f{feature}" for feature in range(feature_count)]
            for view in range(view_count)
        }
        for path, features in views.items():
            write_view(path, features, entities, days)
        by_pandas, pandas_seconds = join_with_pandas(labels, views)
        by_feast, feast_seconds = join_with_feast(labels, views, folder)
    # Feast keeps only one of several rows with the same entity and time.
    columns = ["entity", TIME, *(feature for features in views.values() for feature in features)]
    results = [joined[columns].drop_duplicates(columns[:2]).set_index(columns[:2]) for joined in (by_feast, by_pandas)]
    assert np.array_equal(results[0].sort_index(), results[1].sort_index()), "Feast and pandas disagree"
    return [feast_seconds, pandas_seconds]


if __name__ == "__main__":
    print(json.dumps(main(*map(int, sys.argv[1:]))))
