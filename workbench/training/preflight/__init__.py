"""Checks that refuse a run before it starts.

- `checks` tries the custom parts, and `custom_parts` turns their errors into refusals.
- `validation_checks` tries the loss on a custom validation set.
- `memory` refuses a step that cannot fit.
- `cpu_worker` answers questions about the model and data without taking an accelerator.
"""
