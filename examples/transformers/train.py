"""Fine-tunes a small BERT to tell praise from complaints. Texts and labels are generated."""

import argparse

import bonfire.transformers
from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    EvalPrediction,
    Trainer,
    TrainingArguments,
    set_seed,
)

parser = argparse.ArgumentParser()
parser.add_argument("--model", default="google/bert_uncased_L-2_H-128_A-2")
parser.add_argument("--lr", type=float, default=3e-4)
args = parser.parse_args()

set_seed(0)
tokenizer = AutoTokenizer.from_pretrained(args.model)
model = AutoModelForSequenceClassification.from_pretrained(args.model, num_labels=2)


def reviews(bad: list[str], good: list[str]) -> list[dict[str, object]]:
    return [
        {**tokenizer(f"The {thing} was {word}."), "label": label}
        for label, words in enumerate([bad, good])
        for word in words
        for thing in ["food", "room", "film", "service", "book", "trip"]
    ]


def accuracy(found: EvalPrediction) -> dict[str, float]:
    return {"accuracy": (found.predictions.argmax(1) == found.label_ids).mean()}


trainer = Trainer(
    model,
    TrainingArguments(
        output_dir="checkpoints",
        learning_rate=args.lr,
        num_train_epochs=4,
        eval_strategy="epoch",
        save_strategy="epoch",
        save_total_limit=1,
        disable_tqdm=True,
    ),
    train_dataset=reviews(
        ["bad", "awful", "poor", "boring", "horrible", "dull"],
        ["good", "great", "lovely", "superb", "wonderful", "pleasant"],
    ),
    # Other words than in training, so only a pretrained model can know them.
    eval_dataset=reviews(["terrible", "dreadful"], ["excellent", "delightful"]),
    processing_class=tokenizer,
    compute_metrics=accuracy,
    callbacks=[bonfire.transformers.Callback()],
)
trainer.train(resume_from_checkpoint=bonfire.resume)
