"""The learner's state machine: `machine` dispatches each input to the module of its job."""
