"""The jitted train step of a learner.

- `step` is the step itself, with gradient `accumulation` and the `attention` kernel of the device.
- `stages` delays grads as a pipeline does, and `gradients` sends grads in place of params.
- `packed_step` and `cpu_options` make it cheaper on a CPU, and change no bit.
"""
