"""S1: serves an mlp of 784-512-512-10 with FastAPI and PyTorch, in one process with one thread. Prints its address.

usage: fastapi_serve.py
"""

import socket

import torch
import uvicorn
from fastapi import FastAPI
from pydantic import BaseModel
from torch import nn

app = FastAPI()
model = nn.Sequential(nn.Linear(784, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10)).eval()


class Row(BaseModel):
    image: list[float]


class Request(BaseModel):
    rows: list[Row]


class Prediction(BaseModel):
    label: int
    probabilities: list[float]


# Without `async`, FastAPI would hand each request to another thread, which is slower.
@app.post("/v1/predict")
async def predict(request: Request) -> list[Prediction]:
    with torch.inference_mode():
        rows = model(torch.tensor([row.image for row in request.rows])).softmax(1).tolist()
    return [Prediction(label=row.index(max(row)), probabilities=row) for row in rows]


if __name__ == "__main__":
    torch.set_num_threads(1)
    config = uvicorn.Config(app, loop="uvloop", http="httptools", log_level="error", access_log=False)
    config.load()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        print(f"http://127.0.0.1:{listener.getsockname()[1]}", flush=True)
        uvicorn.Server(config).run([listener])
