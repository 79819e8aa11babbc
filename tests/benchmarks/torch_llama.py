"""The decoder's step in PyTorch, for `bench_step`: each line on stdin makes one and prints its CPU time [s]."""

import json
import sys
import time

import torch
from transformers import LlamaConfig, LlamaForCausalLM


def main(sizes, sequences):
    torch.set_num_threads(1)
    config = LlamaConfig(
        vocab_size=sizes["vocab"],
        hidden_size=sizes["width"],
        intermediate_size=sizes["mlp"],
        num_hidden_layers=sizes["layers"],
        num_attention_heads=sizes["heads"],
        num_key_value_heads=sizes["kv_heads"],
        tie_word_embeddings=sizes["tie_embeddings"],
        use_cache=False,
        attn_implementation="sdpa",
    )
    model = LlamaForCausalLM(config)
    optimizer = torch.optim.AdamW(model.parameters(), 1e-4, fused=True)
    print(model.num_parameters(), flush=True)
    for _ in sys.stdin:
        batch = torch.randint(sizes["vocab"], (sequences, sizes["seq_len"] + 1))
        began = time.process_time()
        torch.nn.functional.cross_entropy(model(batch[:, :-1]).logits.flatten(0, 1), batch[:, 1:].flatten()).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        optimizer.zero_grad()
        print(time.process_time() - began, flush=True)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]), int(sys.argv[2]))
