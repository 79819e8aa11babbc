"""Time and memory of a training step on a GPU or TPU, estimated or compiled without the device."""
