"""A small Llama on bytes with the Hugging Face Trainer. A run needs the lines that end in ``# joins``.

python train_hf.py                                         # alone
workbench train --set learners=2 -- python train_hf.py     # as two learners
"""

import argparse
from pathlib import Path

import torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments

import workbench_loop as wl  # joins

CONTEXT = 32

parser = argparse.ArgumentParser()
parser.add_argument("--text", default=argparse.__file__, help="any text file")
parser.add_argument("--steps", type=int, default=300, help="length of the schedule")
parser.add_argument("--save", default="llama-bytes", help="folder for the final model")
args = parser.parse_args()

rows = torch.tensor(list(Path(args.text).read_bytes())).unfold(0, CONTEXT, CONTEXT)
examples = [{"input_ids": row, "labels": row} for row in rows]

torch.manual_seed(0)
sizes = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
model = LlamaForCausalLM(LlamaConfig(vocab_size=256, tie_word_embeddings=True, **sizes))
training_args = TrainingArguments(
    args.save,
    max_steps=args.steps,
    learning_rate=3e-3,
    lr_scheduler_type="cosine_with_min_lr",
    lr_scheduler_kwargs={"min_lr_rate": 0.1},
    per_device_train_batch_size=4,
    gradient_accumulation_steps=2,
    save_strategy="no",
    disable_tqdm=True,
)
trainer = Trainer(model, training_args, train_dataset=examples[:-32], eval_dataset=examples[-32:])
wl.join_trainer(trainer)  # joins
trainer.train()

print(f"validation loss {trainer.evaluate()['eval_loss']:.4f}")
trainer.save_model()
