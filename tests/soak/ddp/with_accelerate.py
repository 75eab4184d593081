"""A script for accelerate. It prints a digest of the weights on each rank."""

import hashlib

import torch
from accelerate import Accelerator

accelerator = Accelerator()
torch.manual_seed(3)
rows = torch.rand(256, 4)
table = torch.utils.data.TensorDataset(rows, rows.sum(1, keepdim=True))
model = torch.nn.Linear(4, 1)
model, optimizer, loader = accelerator.prepare(
    model,
    torch.optim.Adam(model.parameters(), lr=0.01),
    torch.utils.data.DataLoader(table, batch_size=16, shuffle=True),
)
for _ in range(3):
    for batch, targets in loader:
        optimizer.zero_grad()
        accelerator.backward(torch.nn.functional.mse_loss(model(batch), targets))
        optimizer.step()
weights = b"".join(p.detach().cpu().numpy().tobytes() for p in model.parameters())
digest = hashlib.sha256(weights).hexdigest()
print(f"weights {accelerator.num_processes} {digest}", flush=True)
accelerator.end_training()
