"""Verb ``sample``."""

import argparse
import re

from workbench.cli.import_export import TOKENIZER_HELP, add_checkpoint
from workbench.cli.options import Parser
from workbench.cli.output import print_json
from workbench.utils.progress import reporting

CONTROL_CHARACTERS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def add_sample(parser: Parser) -> None:
    parser.shared("run")
    parser.flag("--prompt TEXT", "text to continue (default: start a new document)", str, default="")
    parser.flag("--max-new-tokens N", "longest continuation (64)", int, 64)
    parser.flag("--temperature T", "0 is greedy decoding (1)", float, 1.0)
    parser.flag("--top-k K", "draw from the K most probable tokens; 0: from all (50)", int, 50)
    parser.flag("--seed N", "seed of the draws (0)", int, 0)
    add_checkpoint(parser)
    parser.flag("--tokenizer NAME", TOKENIZER_HELP)


def run_sample(arguments: argparse.Namespace) -> int:
    """Continue a prompt with a run's stored weights. The run may still be training."""
    from workbench.inference.sampling import sample

    with reporting("tokens") as report:
        text = sample(
            arguments.run,
            arguments.prompt,
            max_new_tokens=arguments.max_new_tokens,
            temperature=arguments.temperature,
            top_k=arguments.top_k,
            seed=arguments.seed,
            checkpoint=arguments.checkpoint,
            tokenizer=arguments.tokenizer,
            progress=report,
        )
    if arguments.json:
        print_json({"prompt": arguments.prompt, "text": text})
    else:
        # A barely trained model emits any byte, which a terminal would take for an escape sequence.
        print(CONTROL_CHARACTERS.sub("\ufffd", text))
    return 0
