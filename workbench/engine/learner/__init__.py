"""The learner process, and the driver of its state machine in real time."""
