"""A Lightning script that names neither devices nor nodes. It prints a digest of the weights on each rank."""

import hashlib

import lightning
import torch
from torch.nn.functional import mse_loss


class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def training_step(self, batch, _):
        rows, targets = batch
        return mse_loss(self.layer(rows), targets)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.01)


lightning.seed_everything(3)
rows = torch.rand(256, 4)
table = torch.utils.data.TensorDataset(rows, rows.sum(1, keepdim=True))
loader = torch.utils.data.DataLoader(table, batch_size=16, shuffle=True)
model = Line()
trainer = lightning.Trainer(
    accelerator="cpu",
    strategy="ddp",
    max_epochs=3,
    logger=False,
    enable_checkpointing=False,
    enable_progress_bar=False,
)
trainer.fit(model, loader)
weights = b"".join(p.detach().numpy().tobytes() for p in model.parameters())
print(f"weights {trainer.world_size} {hashlib.sha256(weights).hexdigest()}", flush=True)
