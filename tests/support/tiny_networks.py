"""A tiny random network of each pretrained family, in the files of timm and transformers, and data for them."""

import json
import math
import random
import struct
import zlib
from pathlib import Path
from typing import Any

CLASSES = ["blue", "green", "red"]
SIDE = 32
WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *CLASSES, "the", "sky", "leaf", "rose", "is", "##s", ","]
TEXTS = ["The leafs, the roses", "sky", "Blue is unknown, is RED " * 9]
# `prompted` is a BERT of sentence-transformers. It and `xlm-roberta` have their own pooling.
OF_TEXTS = ["bert", "distilbert", "roberta", "xlm-roberta", "prompted"]
OF_TIMM = ["resnet", "bottleneck"]
OF_IMAGES = [*OF_TIMM, "transformers-basic", "transformers-bottleneck", "vit", "dinov2"]
DECODERS = ["llama", "mistral", "qwen2", "qwen3"]
# The side to which some networks crop the pictures. The libraries round its margins differently.
CROPPED = 29
COLOURS = {"image_mean": [0.5, 0.4, 0.3], "image_std": [0.2, 0.3, 0.4]}

Shapes = dict[str, list[int]]


def write_json(folder: Path, files: dict[str, Any]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(json.dumps(content))


def write_weights(folder: Path, shapes: Shapes, only_zeros: bool = False, file_name: str = "model.safetensors") -> None:
    rng, data, end = random.Random(1), b"", 0
    entries: dict[str, Any] = {"__metadata__": {"format": "pt"}}
    for name, shape in shapes.items():
        is_scale = len(shape) == 1 and name.endswith(("weight", "running_var"))
        bound = math.sqrt(3 / math.prod(shape[1:])) if shape[1:] else 0.3
        count = math.prod(shape)
        entries[name] = {"dtype": "F32", "shape": shape, "data_offsets": [end, end := end + 4 * count]}
        if not only_zeros:
            data += struct.pack(f"<{count}f", *(is_scale + bound * (2 * rng.random() - 1) for _ in range(count)))
    text = json.dumps(entries).encode()
    with (folder / file_name).open("wb") as file:
        file.write(struct.pack("<Q", len(text)) + text + data)
        file.truncate(8 + len(text) + end)


def read_weights(file: Path) -> dict[str, tuple[list[int], tuple[float, ...]]]:
    """The shape and the values of each tensor."""
    content = file.read_bytes()
    start = 8 + int.from_bytes(content[:8], "little")
    header = json.loads(content[8:start])
    header.pop("__metadata__", None)
    return {
        name: (e["shape"], struct.unpack_from(f"<{math.prod(e['shape'])}f", content, start + e["data_offsets"][0]))
        for name, e in header.items()
    }


def write_shards(folder: Path, shapes: Shapes) -> None:
    shards = {f"model-0000{number + 1}-of-00002.safetensors": list(shapes)[number::2] for number in range(2)}
    for file, names in shards.items():
        write_weights(folder, {name: shapes[name] for name in names}, file_name=file)
    files = {name: file for file, names in shards.items() for name in names}
    write_json(folder, {"model.safetensors.index.json": {"metadata": {}, "weight_map": files}})


def published_weights(folder: Path) -> dict[str, tuple[list[int], tuple[float, ...]]]:
    return {name: tensor for file in folder.glob("*.safetensors") for name, tensor in read_weights(file).items()}


def with_biases(layers: Shapes) -> Shapes:
    parts = (((f"{name}.weight", shape), (f"{name}.bias", shape[:1])) for name, shape in layers.items())
    return dict(part for both in parts for part in both)


def write_resnet(folder: Path, bottleneck: bool = False, full_size: bool = False) -> Path:
    """With `full_size`, it has the shapes of ResNet-34 or ResNet-50, and only zeros."""
    blocks, channels, shapes = [2, 1, 1, 1], [4, 6, 8, 3 if bottleneck else 12], {}
    side = SIDE
    if full_size:
        blocks, channels, side = [3, 4, 6, 3], [64, 128, 256, 512], 224

    def conv(name: str, norm: str, size: int, inputs: int, outputs: int) -> None:
        shapes[f"{name}.weight"] = [outputs, inputs, size, size]
        shapes.update({f"{norm}.{part}": [outputs] for part in ["weight", "bias", "running_mean", "running_var"]})

    conv("conv1", "bn1", 7, 3, inputs := 64)
    for stage, inner in enumerate(channels):
        outputs = 4 * inner if bottleneck else inner
        for block in (f"layer{stage + 1}.{number}" for number in range(blocks[stage])):
            wide = [(1, inputs, inner), (3, inner, inner), (1, inner, outputs)]
            for number, sizes in enumerate(wide if bottleneck else [(3, inputs, inner), (3, inner, inner)], 1):
                conv(f"{block}.conv{number}", f"{block}.bn{number}", *sizes)
            if block.endswith(".0"):
                conv(f"{block}.downsample.0", f"{block}.downsample.1", 1, inputs, outputs)
            inputs = outputs
    images = {"input_size": [3, side, side], "crop_pct": 1.0, "mean": [0.5, 0.4, 0.3], "std": [0.2, 0.3, 0.4]}
    config = {"architecture": "resnet50" if bottleneck else "resnet18", "num_classes": 0, "pretrained_cfg": images}
    folder.mkdir(parents=True)
    (folder / "config.json").write_text(json.dumps(config | {"model_args": {"layers": blocks, "channels": channels}}))
    write_weights(folder, shapes, full_size)
    return folder


def write_transformers_resnet(folder: Path, bottleneck: bool) -> None:
    blocks, channels = [2, 1, 1, 1], [8, 12, 16, 12]
    convs = {"embedder.embedder": [64, 3, 7, 7]}
    inputs = 64
    for stage, outputs in enumerate(channels):
        for number in range(blocks[stage]):
            block, inner = f"encoder.stages.{stage}.layers.{number}", outputs // 4
            wide = [[inner, inputs, 1, 1], [inner, inner, 3, 3], [outputs, inner, 1, 1]]
            plain = [[outputs, inputs, 3, 3], [outputs, outputs, 3, 3]]
            convs |= {f"{block}.layer.{at}": shape for at, shape in enumerate(wide if bottleneck else plain)}
            if number == 0:
                convs[f"{block}.shortcut"] = [outputs, inputs, 1, 1]
            inputs = outputs
    shapes = {f"resnet.{name}.convolution.weight": shape for name, shape in convs.items()}
    for part in ["weight", "bias", "running_mean", "running_var"]:
        shapes |= {f"resnet.{name}.normalization.{part}": shape[:1] for name, shape in convs.items()}
    config = {"model_type": "resnet", "depths": blocks, "hidden_sizes": channels}
    config["layer_type"] = "bottleneck" if bottleneck else "basic"
    images = {"feature_extractor_type": "ConvNextFeatureExtractor", "size": CROPPED, "crop_pct": 0.9, **COLOURS}
    write_json(folder, {"config.json": config, "preprocessor_config.json": images})
    write_weights(folder, shapes)


def write_image_encoder(folder: Path, family: str) -> None:
    """DINOv2 has to resize its position embeddings, and its patches do not cover its images."""
    width, inner, is_vit = 12, 24, family == "vit"
    patch, grid = (8, 4) if is_vit else (7, 6)
    shapes = {"embeddings.cls_token": [1, 1, width], "embeddings.position_embeddings": [1, 1 + grid**2, width]}
    layers = {"embeddings.patch_embeddings.projection": [width, 3, patch, patch], "layernorm": [width]}
    names = ["layernorm_before", "layernorm_after", "intermediate.dense", "output.dense"]
    names = names if is_vit else ["norm1", "norm2", "mlp.fc1", "mlp.fc2"]
    for layer in ["encoder.layer.0", "encoder.layer.1"]:
        square = ["attention.query", "attention.key", "attention.value", "output.dense"]
        layers |= {f"{layer}.attention.{name}": [width, width] for name in square}
        others = zip(names, [[width], [width], [inner, width], [width, inner]], strict=True)
        layers |= {f"{layer}.{name}": shape for name, shape in others}
        shapes |= {} if is_vit else {f"{layer}.layer_scale{number}.lambda1": [width] for number in [1, 2]}
    config = {"model_type": family, "num_hidden_layers": 2, "num_attention_heads": 3, "hidden_size": width}
    config |= {"patch_size": patch, "image_size": patch * grid}
    config |= {"intermediate_size": inner} if is_vit else {"mlp_ratio": 2, "use_mask_token": False}
    images: dict[str, Any] = {"size": SIDE, "rescale_factor": 0.01}
    if not is_vit:
        images = {"image_processor_type": "BitImageProcessor", "size": {"shortest_edge": SIDE}, **COLOURS}
        images["crop_size"] = {"height": CROPPED, "width": CROPPED}
    write_json(folder, {"config.json": config, "preprocessor_config.json": images})
    write_weights(folder, {"vit." * is_vit + name: shape for name, shape in (shapes | with_biases(layers)).items()})


def tokenizer(lowercase: bool = True) -> dict[str, Any]:
    pieces = {"unk_token": "[UNK]", "continuing_subword_prefix": "##", "max_input_chars_per_word": 100}
    return {
        "version": "1.0",
        "added_tokens": [],
        "normalizer": {
            "type": "BertNormalizer",
            "clean_text": True,
            "handle_chinese_chars": True,
            "strip_accents": None,
            "lowercase": lowercase,
        },
        "pre_tokenizer": {"type": "BertPreTokenizer"},
        "post_processor": {"type": "BertProcessing", "sep": ["[SEP]", 3], "cls": ["[CLS]", 2]},
        "model": {"type": "WordPiece", "vocab": {word: number for number, word in enumerate(WORDS)}, **pieces},
    }


def write_text_encoder(folder: Path, family: str) -> None:
    """DistilBERT has shards. RoBERTa's token for padding is that of unknown words here, so that texts have it."""
    width, inner, positions = 12, 20, 40
    config: dict[str, Any] = {"vocab_size": len(WORDS), "max_position_embeddings": positions}
    tables = {"word": len(WORDS), "position": positions}
    if family == "distilbert":
        config |= {"model_type": family, "n_layers": 2, "n_heads": 3, "dim": width, "hidden_dim": inner}
        prefix, stack, square = "distilbert.", "transformer", ["q_lin", "k_lin", "v_lin", "out_lin"]
        names = ["sa_layer_norm", "output_layer_norm", "ffn.lin1", "ffn.lin2"]
    else:
        config |= {"model_type": "bert" if family == "prompted" else family, "num_hidden_layers": 2}
        config |= {"num_attention_heads": 3, "hidden_size": width, "intermediate_size": inner}
        config |= {"type_vocab_size": 1, "layer_norm_eps": 1e-3}
        prefix, stack = "roberta." * (family == "roberta"), "encoder"
        square = ["self.query", "self.key", "self.value", "output.dense"]
        names = ["attention.output.LayerNorm", "output.LayerNorm", "intermediate.dense", "output.dense"]
        tables["token_type"] = 1
    layers = {"embeddings.LayerNorm": [width]}
    for layer in [f"{stack}.layer.0", f"{stack}.layer.1"]:
        layers |= {f"{layer}.attention.{name}": [width, width] for name in square}
        others = zip(names, [[width], [width], [inner, width], [width, inner]], strict=True)
        layers |= {f"{layer}.{name}": shape for name, shape in others}
    shapes = {f"embeddings.{name}_embeddings.weight": [size, width] for name, size in tables.items()}
    shapes = {prefix + name: shape for name, shape in (shapes | with_biases(layers)).items()}
    special = {"tokenizer_class": "PreTrainedTokenizerFast", "pad_token": "[PAD]"}
    files = {"config.json": config, "tokenizer.json": tokenizer(family != "prompted"), "tokenizer_config.json": special}
    write_json(folder, files)
    (write_shards if family == "distilbert" else write_weights)(folder, shapes)
    if family == "xlm-roberta":
        write_modules(folder, {"pooling_mode": "max"})
    if family == "prompted":
        write_modules(folder, {"pooling_mode_cls_token": True, "pooling_mode_mean_tokens": False})
        prompts = {"prompts": {"query": "sky, ", "topic": "The rose is "}, "default_prompt_name": "topic"}
        lower = {"do_lower_case": True}
        write_json(folder, {"config_sentence_transformers.json": prompts, "sentence_bert_config.json": lower})


def write_modules(folder: Path, pooling: dict[str, Any]) -> None:
    """The files of sentence-transformers for this pooling."""
    modules = [
        {"idx": number, "name": str(number), "path": path, "type": f"sentence_transformers.models.{name}"}
        for number, (path, name) in enumerate([("", "Transformer"), ("1_Pooling", "Pooling")])
    ]
    write_json(folder, {"modules.json": modules, "1_Pooling/config.json": {"word_embedding_dimension": 12, **pooling}})


def write_network(folder: Path, family: str) -> Path:
    if family in OF_TIMM:
        write_resnet(folder, family == "bottleneck")
    elif family == "bert":
        write_bert(folder)
    elif family in OF_TEXTS:
        write_text_encoder(folder, family)
    elif family in ["vit", "dinov2"]:
        write_image_encoder(folder, family)
    else:
        write_transformers_resnet(folder, family == "transformers-bottleneck")
    return folder


def write_bert(folder: Path, full_size: bool = False) -> Path:
    """With `full_size`, it has the shapes of BERT-base, and only zeros."""
    depth, heads, width, inner, positions, words = 2, 3, 12, 20, 40, len(WORDS)
    if full_size:
        depth, heads, width, inner, positions, words = 12, 12, 768, 3_072, 512, 30_522
    sizes = {"word": words, "position": positions, "token_type": 2}
    shapes = {f"embeddings.{name}_embeddings.weight": [size, width] for name, size in sizes.items()}
    layers = {"embeddings.LayerNorm": [width]}
    for layer in (f"encoder.layer.{number}" for number in range(depth)):
        square = ["self.query", "self.key", "self.value", "output.dense"]
        layers |= {f"{layer}.attention.{name}": [width, width] for name in square}
        layers |= {f"{layer}.intermediate.dense": [inner, width], f"{layer}.output.dense": [width, inner]}
        layers |= {f"{layer}.attention.output.LayerNorm": [width], f"{layer}.output.LayerNorm": [width]}
    shapes |= with_biases(layers)
    config = {"model_type": "bert", "num_hidden_layers": depth, "num_attention_heads": heads, "hidden_size": width}
    config |= {"intermediate_size": inner, "vocab_size": words, "max_position_embeddings": positions}
    folder.mkdir(parents=True)
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "tokenizer.json").write_text(json.dumps(tokenizer()))
    write_weights(folder, shapes, full_size)
    return folder


def write_decoder(folder: Path, family: str) -> Path:
    """One of llama, mistral, qwen2 and qwen3, with the words of `tokenizer`. Only qwen3 has an output layer."""
    width, inner, head = 18, 25, 6
    shapes = {"model.embed_tokens.weight": [len(WORDS), width], "model.norm.weight": [width]}
    dense = {"self_attn.q": [4 * head, width], "self_attn.k": [2 * head, width], "self_attn.v": [2 * head, width]}
    own = {f"{name}_proj.bias": shape[:1] for name, shape in dense.items() if family == "qwen2"}
    own |= {f"self_attn.{name}_norm.weight": [head] for name in "qk" if family == "qwen3"}
    own |= {f"{name}_layernorm.weight": [width] for name in ["input", "post_attention"]}
    dense |= {"self_attn.o": [width, 4 * head], "mlp.down": [width, inner]}
    dense |= {"mlp.gate": [inner, width], "mlp.up": [inner, width]}
    own |= {f"{name}_proj.weight": shape for name, shape in dense.items()}
    shapes |= {f"model.layers.{layer}.{name}": shape for layer in range(2) for name, shape in own.items()}
    if family == "qwen3":
        shapes["lm_head.weight"] = [len(WORDS), width]

    config = {"model_type": family, "num_hidden_layers": 2, "hidden_size": width, "intermediate_size": inner}
    config |= {"num_attention_heads": 4, "num_key_value_heads": 2, "head_dim": head, "vocab_size": len(WORDS)}
    config |= {"max_position_embeddings": 512, "eos_token_id": 3, "tie_word_embeddings": family != "qwen3"}
    config |= {"sliding_window": 5} if family == "mistral" else {}
    write_json(folder, {"config.json": config, "tokenizer.json": tokenizer()})
    write_weights(folder, shapes)
    return folder


def write_language_task(folder: Path, family: str, words: int = 9) -> dict[str, Any]:
    """Writes a decoder and prompts with a common beginning. Returns a spec with 6 steps an epoch."""
    rng = random.Random(1)
    for name, count in [("train", 23), ("valid", 5)]:
        texts = [" ".join(rng.choices(WORDS[5:13], k=rng.randint(words // 2, words))) for _ in range(count)]
        rows = [{"prompt": f"the sky is {text} ", "completion": " ".join(text.split()[:3])} for text in texts]
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    spec: dict[str, Any] = {"kind": "sweep", "version": 1, "name": family, "task": "language_model"}
    spec["data"] = {"dataset": "./train.jsonl", "valid": "./valid.jsonl", "batch": 4}
    return spec | {"model": {"kind": "pretrained", "name": str(write_decoder(folder / family, family))}}


def picture(number: int, width: int = SIDE, height: int = SIDE) -> bytes:
    """A PNG file with noise, and more of the colour of `CLASSES[number % 3]`."""
    rng, colour = random.Random(number), 2 - number % 3
    lines = (
        bytes([0, *(int(128 * rng.random()) + 127 * (at % 3 == colour) for at in range(3 * width))])
        for _ in range(height)
    )
    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    chunks = [b"IHDR" + header, b"IDAT" + zlib.compress(b"".join(lines)), b"IEND"]
    framed = (struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)


def write_pictures(folder: Path, count: int) -> Path:
    """Class folders with images of several sizes."""
    for number in range(count):
        (folder / CLASSES[number % 3]).mkdir(parents=True, exist_ok=True)
        (folder / CLASSES[number % 3] / f"{number}.png").write_bytes(picture(number, 20 + number % 31, 40))
    return folder


def write_texts(file: Path, count: int) -> Path:
    """Every second word of a text is the name of its class."""
    rng, lines = random.Random(1), ["text,label"]
    for number in range(count):
        words = [WORDS[8 + int(5 * rng.random())] for _ in range(1 + number % 7)]
        lines.append("".join(f"{word} {CLASSES[number % 3]} " for word in words) + f",{CLASSES[number % 3]}")
    file.write_text("\n".join(lines))
    return file


def write_task(folder: Path, family: str) -> dict[str, Any]:
    """Writes a network and 120 rows, unless they are there. Returns a spec that trains all of it, 12 steps an epoch."""
    network, has_texts = folder / family, family in OF_TEXTS
    rows = folder / ("texts.csv" if has_texts else "pictures")
    if not network.exists():
        write_network(network, family)
        (write_texts if has_texts else write_pictures)(rows, 120)
    column = {"text": {"column": "text", "context": 24}} if has_texts else {"image": {"column": "image"}}
    spec: dict[str, Any] = {"kind": "sweep", "version": 1, "name": family, "task": "classification"}
    spec["data"] = {"dataset": str(rows), "label": "label", "batch": 8, **column}
    return spec | {"model": {"kind": "pretrained", "name": str(network), "train": "all"}, "train": {"epochs": 1}}
