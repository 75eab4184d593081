"""A model gets the pixels that Pillow decodes, apart from rounding. Other images are refused with the true reason."""

import io
import itertools
import struct
import subprocess
import zlib

import numpy as np
from PIL import Image, ImageOps

from model_folder import Folder
from support import needs

# The shorter side of each image, and the size of the model's input. So the centre is cut out, and nothing is resampled.
SIDE = 37
SHAPES = [(SIDE, SIDE), (SIDE + 14, SIDE), (SIDE, SIDE + 30)]
SPEC = f"""
kind: sweep
version: 1
name: pixels
task: regression
model: {{ kind: linear }}
data: {{ dataset: list.csv, valid: list.csv, label: number, image: {{ column: image, size: {SIDE} }} }}
train: {{ epochs: 1 }}
"""


def drawn(shape, seed=0):
    """Waves of colour and of transparency without any symmetry, and some grain."""
    rng = np.random.default_rng(seed)
    y, x = np.mgrid[: shape[1], : shape[0]]
    waves = [np.sin(x * rng.uniform(0.05, 0.2) + y * rng.uniform(0.05, 0.2) + rng.uniform(0, 6)) for _ in range(4)]
    values = 128 + 100 * np.stack(waves, axis=2) + rng.normal(0, 6, (*x.shape, 1))
    return Image.fromarray(values.clip(0, 255).astype("u1"))


def saved(image, kind, **options):
    file = io.BytesIO()
    image.save(file, kind, **options)
    return file.getvalue()


def expected(content):
    image = ImageOps.exif_transpose(Image.open(io.BytesIO(content)))
    if image.mode.startswith("I"):  # `convert` would cut the values off at 255
        image = Image.fromarray((np.asarray(image) >> 8).astype("u1"))
    pixels = np.asarray(Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA")))
    top, left = ((side - SIDE) // 2 for side in pixels.shape[:2])
    return pixels[top : top + SIDE, left : left + SIDE, :3].astype(int)


def train(folder, images):
    """The pixels in the prepared rows of a run, by name, and what the run prints."""
    for number, content in enumerate(images.values()):
        (folder / f"{number}.jpg").write_bytes(content)
    (folder / "list.csv").write_text("image,number\n" + "".join(f"{n}.jpg,{n}\n" for n in range(len(images))))
    (folder / "spec.yaml").write_text(SPEC)
    said = Folder(folder).run("run", "spec.yaml")
    row_bytes = 3 * SIDE * SIDE + 4
    blobs = [blob for blob in (folder / "bonfire-data/blobs").iterdir() if blob.stat().st_size % row_bytes == 0]
    rows = np.fromfile(max(blobs, key=lambda blob: blob.stat().st_size), "u1").reshape(-1, row_bytes)
    return rows[:, :-4].reshape(-1, 3, SIDE, SIDE).transpose(0, 2, 3, 1), said


def check(folder, images, largest, mean):
    found, said = train(folder, images)
    assert len(found) == len(images), said
    errors = {name: np.abs(pixels - expected(images[name])) for name, pixels in zip(images, found, strict=True)}
    wrong = {name: (e.max(), e.mean()) for name, e in errors.items() if e.max() > largest or e.mean() > mean}
    assert not wrong


def turned(kind, **options):
    images = {}
    for orientation, endian in itertools.product(range(1, 9), "<>"):
        exif = Image.Exif()
        exif.endian, exif[0x0112] = endian, orientation
        images[f"{kind} {orientation} {endian}"] = saved(drawn(SHAPES[1]).convert("RGB"), kind, exif=exif, **options)
    return images


def test_jpeg_of_pillow(tmp_path):
    images = turned("JPEG")
    settings = [SHAPES, ["RGB", "L", "CMYK"], [0, 1, 2], [False, True], [0, 2]]
    for seed, case in enumerate(itertools.product(*settings)):
        shape, mode, subsampling, progressive, restart = case
        options = {"subsampling": subsampling, "progressive": progressive, "restart_marker_blocks": restart}
        images[case] = saved(drawn(shape, seed).convert(mode), "JPEG", **options)
    colour = drawn(SHAPES[0]).convert("RGB")
    images["black ink"] = saved(Image.frombytes("CMYK", SHAPES[0], drawn(SHAPES[0]).tobytes()), "JPEG")
    images["stored as RGB"] = saved(colour, "JPEG", keep_rgb=True)
    images["two pictures"] = saved(colour, "MPO", save_all=True, append_images=[colour.rotate(90)])
    check(tmp_path, images, largest=5, mean=0.6)


def cjpeg(image, *options):
    command = [needs.program("cjpeg"), *options]
    return subprocess.run(command, input=saved(image.convert("RGB"), "PPM"), capture_output=True, check=True).stdout


def test_jpeg_with_any_sampling_and_order_of_scans(tmp_path):
    scans = {"together": [], "progressive": ["-progressive"], "grey": ["-grayscale"]}
    for number, script in enumerate(["0; 1; 2;", "0; 1 2;", "2; 0; 1;"]):
        (tmp_path / f"scans{number}").write_text(script)
        scans[script] = ["-scans", tmp_path / f"scans{number}"]
    samplings = ["1x1", "2x1", "1x2", "2x2", "4x1", "4x2", "2x2,2x1,1x2", "1x1,2x2,1x1"]
    images = {}
    for seed, case in enumerate(itertools.product(SHAPES[:2], samplings, scans, ["0", "3B"])):
        shape, sampling, scan, restart = case
        images[case] = cjpeg(drawn(shape, seed), "-sample", sampling, "-restart", restart, *scans[scan])
    check(tmp_path, images, largest=5, mean=0.6)


def png(values, colour_type, bits, is_interlaced):
    """Pillow writes neither interlaced files nor colours of 16 bits. `values`: rows, columns, channels."""

    def chunk(name, content):
        return struct.pack(">I", len(content)) + name + content + struct.pack(">I", zlib.crc32(name + content))

    def line(row):
        digits = row.reshape(-1, 1) >> np.arange(bits)[::-1] & 1
        return b"\0" + np.packbits(digits.astype("u1")).tobytes()

    passes = [(0, 8, 0, 8), (0, 8, 4, 8), (4, 8, 0, 4), (0, 4, 2, 4), (2, 4, 0, 2), (0, 2, 1, 2), (1, 2, 0, 1)]
    parts = [values[top::down, left::right] for top, down, left, right in passes] if is_interlaced else [values]
    header = struct.pack(">IIBBBBB", values.shape[1], values.shape[0], bits, colour_type, 0, 0, is_interlaced)
    chunks = [chunk(b"IHDR", header)]
    if colour_type == 3:
        rng = np.random.default_rng(bits)
        chunks += [chunk(b"PLTE", rng.bytes(3 << bits)), chunk(b"tRNS", rng.bytes(1 << bits - 1))]
    chunks += [chunk(b"IDAT", zlib.compress(b"".join(line(row) for part in parts for row in part)))]
    return b"\x89PNG\r\n\x1a\n" + b"".join(chunks) + chunk(b"IEND", b"")


def test_png(tmp_path):
    images, rng = turned("PNG"), np.random.default_rng(0)
    kinds = [(0, 1, [1, 2, 4, 8, 16]), (2, 3, [8, 16]), (3, 1, [1, 2, 4, 8]), (4, 2, [8, 16]), (6, 4, [8, 16])]
    for (colour_type, channels, depths), is_interlaced in itertools.product(kinds, [0, 1]):
        for bits in depths:
            values = rng.integers(0, 1 << bits, (SIDE, SIDE + 4, channels))
            images[colour_type, bits, is_interlaced] = png(values, colour_type, bits, is_interlaced)
    for mode in ["L", "RGB"]:
        image = drawn(SHAPES[0]).convert(mode)
        images[f"{mode} with a transparent colour"] = saved(image, "PNG", transparency=image.getpixel((3, 3)))
    images["animated"] = saved(drawn(SHAPES[0]), "PNG", save_all=True, append_images=[drawn(SHAPES[0], 1)])
    check(tmp_path, images, largest=2, mean=0.6)


def test_webp(tmp_path):
    images = turned("WEBP", lossless=True)
    for seed, case in enumerate(itertools.product(SHAPES, ["RGB", "RGBA", "L"], [False, True], [False, True])):
        shape, mode, lossless, is_animated = case
        more = {"save_all": True, "append_images": [drawn(shape, 99).convert(mode)]} if is_animated else {}
        images[case] = saved(drawn(shape, seed).convert(mode), "WEBP", lossless=lossless, **more)
    check(tmp_path, images, largest=2, mean=0.6)


def test_other_images_are_refused_with_the_reason(tmp_path):
    image = drawn(SHAPES[0]).convert("RGB")
    whole = saved(image, "JPEG")
    refused = {f"{kind} image": saved(image, kind) for kind in ["GIF", "BMP", "TIFF", "AVIF"]} | {
        "HEIC image": b"\0\0\0\x18ftypheic\0\0\0\0mif1heic",
        "web page": b"<!DOCTYPE html><title>Not found</title>",
        "arithmetic coding": cjpeg(image, "-arithmetic"),
        "12 bits": whole.replace(b"\xff\xc0\0\x11\x08", b"\xff\xc1\0\x11\x0c"),
        "cut off": whole[:-40],
    }
    found, said = train(tmp_path, refused | {"first": whole, "second": saved(image, "PNG")})
    assert len(found) == 2
    for number, reason in enumerate(refused):
        assert reason in next(line for line in said.splitlines() if f" {number}.jpg: " in line)
