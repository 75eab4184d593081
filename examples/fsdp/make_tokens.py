"""Tokenizes Python's language reference into tokens/train.npy and tokens/valid.npy."""

import argparse
from pathlib import Path
from pydoc_data.topics import topics

import numpy
from transformers import AutoTokenizer

VALID = 24 * 64

parser = argparse.ArgumentParser()
default = Path(__file__).with_name("tokens")
parser.add_argument("folder", type=Path, nargs="?", default=default)
parser.add_argument("--model", default="distilbert/distilgpt2")
parser.add_argument("--train", type=int, default=60 * 64, help="number of tokens")
args = parser.parse_args()

text = " ".join(" ".join(topics.values()).split()[: VALID + args.train])
tokenizer = AutoTokenizer.from_pretrained(args.model)
tokens = numpy.array(tokenizer(text, verbose=False).input_ids, "uint32")
args.folder.mkdir(parents=True, exist_ok=True)
numpy.save(args.folder / "valid.npy", tokens[:VALID])
numpy.save(args.folder / "train.npy", tokens[VALID : VALID + args.train])
