"""Prints what TensorBoard's own reader finds below each given folder: for each run and tag, the steps and values."""

import json
import sys

from tensorboard.backend.event_processing.plugin_event_multiplexer import EventMultiplexer
from tensorboard.util.tensor_util import make_ndarray


def scalars(folder):
    reader = EventMultiplexer(tensor_size_guidance={"scalars": 0}, purge_orphaned_data=False)
    reader.AddRunsFromDirectory(folder).Reload()
    return {
        f"{run}:{tag}": [[event.step, make_ndarray(event.tensor_proto).item()] for event in reader.Tensors(run, tag)]
        for run, tags in reader.PluginRunToTagToContent("scalars").items()
        for tag in tags
    }


print(json.dumps([scalars(folder) for folder in sys.argv[1:]]))
