"""python classifiers.py FOLDER ...: prints what transformers predicts with each FOLDER/export for its new rows."""

import json
import sys
from pathlib import Path

import transformers


def predictions(folder):
    has_texts = (folder / "new.jsonl").exists()
    if has_texts:
        rows = [json.loads(line)["text"] for line in (folder / "new.jsonl").open()]
    else:
        rows = sorted(map(str, (folder / "new").iterdir()))
    task = "text-classification" if has_texts else "image-classification"
    classifier = transformers.pipeline(task, str(folder / "export"), trust_remote_code=has_texts)

    model = type(classifier.model)
    _, loading = model.from_pretrained(folder / "export", output_loading_info=True)
    assert not any(loading.values()), loading
    found = classifier(rows, batch_size=3, top_k=3, **({"truncation": True} if has_texts else {}))
    return [{one["label"]: one["score"] for one in row} for row in found]


if __name__ == "__main__":
    print(json.dumps({Path(folder).name: predictions(Path(folder)) for folder in sys.argv[1:]}))
