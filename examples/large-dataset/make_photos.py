"""Draws a few JPEG files into photos/train/CLASS and photos/valid/CLASS, for trying train.py."""

import random
from pathlib import Path

from PIL import Image, ImageDraw

COLORS = {"leaf": (60, 160, 70), "plum": (110, 50, 140), "sun": (240, 200, 60)}

random.seed(0)
for part, count in {"train": 400, "valid": 50}.items():
    for name, color in COLORS.items():
        folder = Path("photos", part, name)
        folder.mkdir(parents=True, exist_ok=True)
        for number in range(count):
            image = Image.effect_noise((160, 120), 40).convert("RGB")
            center = random.randint(30, 130), random.randint(30, 90)
            ImageDraw.Draw(image).circle(center, random.randint(20, 40), color)
            image.save(folder / f"{number}.jpg")
