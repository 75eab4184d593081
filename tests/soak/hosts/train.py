"""A script that knows nothing of bonfire: train.py EPOCHS MEGABYTES [HOLD]. Its second epoch is the best.

It waits in its fourth epoch as long as the file HOLD exists.
"""

import hashlib
import sys
import time
from pathlib import Path

epochs, megabytes, last = int(sys.argv[1]), int(sys.argv[2]), Path("last.bin")
saved = last.read_bytes() if last.exists() else bytes(33)
done, state = saved[0], saved[-32:]
print(f"starts after {done}")
for epoch in range(done + 1, epochs + 1):
    time.sleep(3)
    while epoch == 4 and sys.argv[3:] and Path(sys.argv[3]).exists():
        time.sleep(0.5)
    state = hashlib.sha256(state).digest()
    print(f"epoch {epoch} loss {abs(epoch - 2) + 1}")
    with last.open("wb") as file:
        file.write(bytes([epoch]))
        for _ in range(16 * megabytes):
            file.write(state * 2048)
